# Upgrades, or reloads after a change of the configuration, one node at a time: ansible-playbook --inventory inventory.yml upgrade.yml
# It proceeds only while the cluster tolerates one more failure, and stops at the first host that does not return.
# To go back within a week, run it with the previous package.
# After a change of the unit or of the files in credentials/, add --extra-vars twinsite_restart=true. That closes connections.
- name: Find the owners of floating IPs
  hosts: twinsite
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Read the cluster's status
      ansible.builtin.command: twinsite status --json
      register: twinsite_status
      changed_when: false

    - name: Group the hosts into owners and others
      ansible.builtin.group_by:
        key: "{{ 'twinsite_owners' if inventory_hostname in owners else 'twinsite_others' }}"
      vars:
        owners: "{{ (twinsite_status.stdout | from_json).floating_ips | map(attribute='owner') | select | map(attribute='node') }}"
      changed_when: false

- name: Upgrade the nodes without a floating IP
  hosts: twinsite_others
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Upgrade one node
      ansible.builtin.import_tasks: tasks/upgrade_node.yml

- name: Upgrade the owners, whose addresses move to nodes that are upgraded already
  hosts: twinsite_owners
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Upgrade one node
      ansible.builtin.import_tasks: tasks/upgrade_node.yml
