# Upgrades, or restarts after a change of the configuration, one node at a time: ansible-playbook --inventory inventory.yml upgrade.yml
# It begins only while the cluster can do without one more node, and stops at the first host that does not come back.
- name: Find out who has a floating IP
  hosts: twinsite
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Ask the cluster
      ansible.builtin.command: twinsite status --json
      register: twinsite_status
      changed_when: false

    - name: Part its owners from the others
      ansible.builtin.group_by:
        key: "{{ 'twinsite_owners' if inventory_hostname in owners else 'twinsite_others' }}"
      vars:
        owners: "{{ (twinsite_status.stdout | from_json).floating_ips | map(attribute='owner') | select | map(attribute='node') }}"
      changed_when: false

- name: Upgrade those that have none
  hosts: twinsite_others
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Upgrade one
      ansible.builtin.import_tasks: tasks/upgrade_node.yml

- name: Upgrade the owners, whose addresses move to nodes that are upgraded already
  hosts: twinsite_owners
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Upgrade one
      ansible.builtin.import_tasks: tasks/upgrade_node.yml
