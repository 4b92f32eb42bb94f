- name: Wait until the cluster tolerates the loss of this node
  ansible.builtin.command: twinsite status --json
  register: twinsite_before
  until: >-
    twinsite_before.rc == 0
    and (twinsite_before.stdout | from_json).quorum
    and (twinsite_before.stdout | from_json).tolerated_failures | default(0, true) > 0
  retries: 30
  delay: 2
  changed_when: false

- name: Copy the package
  ansible.builtin.copy:
    src: "{{ twinsite_package }}"
    dest: "/var/cache/apt/archives/{{ twinsite_package | basename }}"
    mode: "0644"

- name: Install the package; the running node keeps the former version
  ansible.builtin.apt:
    deb: "/var/cache/apt/archives/{{ twinsite_package | basename }}"
    allow_downgrade: true

- name: Move its floating IPs away, so that no request fails
  ansible.builtin.command: "twinsite switchover --ip {{ item.name }}"
  loop: "{{ (twinsite_before.stdout | from_json).floating_ips }}"
  loop_control:
    label: "{{ item.name }}"
  when: (item.owner | default({}, true)).node | default('') == inventory_hostname
  changed_when: true

- name: Restart its guardian
  ansible.builtin.systemd:
    name: twinsite-guardian
    state: restarted
    daemon_reload: true

- name: Find out whether the running version can reload
  ansible.builtin.stat:
    path: /var/lib/twinsite/node.sock
  register: twinsite_control

- name: Replace the node; after a reload, the former process keeps its connections
  ansible.builtin.systemd:
    name: twinsite-node
    state: "{{ 'reloaded' if twinsite_control.stat.exists and not twinsite_restart | default(false) | bool else 'restarted' }}"

- name: Wait until the node reports, and the cluster tolerates as many failures as before
  ansible.builtin.command: twinsite status --json
  register: twinsite_after
  until: >-
    twinsite_after.rc == 0
    and (twinsite_after.stdout | from_json).quorum
    and (twinsite_after.stdout | from_json).nodes
        | selectattr('name', 'equalto', inventory_hostname) | selectattr('heard', 'true') | list | length == 1
    and (twinsite_after.stdout | from_json).tolerated_failures | default(0, true)
        >= (twinsite_before.stdout | from_json).tolerated_failures
  retries: 60
  delay: 2
  changed_when: false
