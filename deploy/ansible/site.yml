# Sets up a cluster, or configures a further host: ansible-playbook --inventory inventory.yml site.yml
# It restarts no service. Changes on a running host take effect at the next start; upgrade.yml restarts one host at a time.
- name: Install and configure
  hosts: twinsite
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars:
    twinsite_nodes: "{{ lookup('ansible.builtin.file', twinsite_cluster_file) }}"
    twinsite_cluster: "{{ twinsite_nodes | regex_search('(?m)^cluster = \"([^\"]+)\"', '\\1') | first }}"
    twinsite_api: "{{ twinsite_nodes | regex_findall('(?m)^api = \"([^\"]+)\"') }}"
    twinsite_is_founded: "{{ ansible_play_hosts | map('extract', hostvars, ['twinsite_data', 'stat', 'exists']) | select | list | length > 0 }}"
    # The folder of `twinsite init` has each host's files one level deeper.
    twinsite_own: "{{ [twinsite_credentials, inventory_hostname] | path_join }}"
    twinsite_files: "{{ [twinsite_own + '/credentials/'] if (twinsite_own + '/credentials') is directory else [twinsite_credentials + '/ca.pem', twinsite_own + '/'] }}"
  tasks:
    - name: Look for the data of a cluster, beside which no host may found another
      ansible.builtin.stat:
        path: /var/lib/twinsite/consensus.redb
        get_checksum: false
      register: twinsite_data

    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ twinsite_package }}"
        dest: "/var/cache/apt/archives/{{ twinsite_package | basename }}"
        mode: "0644"

    - name: Install the package, without starting or restarting services
      ansible.builtin.apt:
        deb: "/var/cache/apt/archives/{{ twinsite_package | basename }}"

    - name: Write the cluster's specification
      ansible.builtin.copy:
        src: "{{ twinsite_cluster_file }}"
        dest: /etc/twinsite/cluster.toml
        owner: root
        group: twinsite
        mode: "0640"

    - name: Write the withdrawn certificates and removed nodes of a backup, if they lie beside the specification
      ansible.builtin.copy:
        src: "{{ item }}"
        dest: /etc/twinsite/exclusions.toml
        owner: root
        group: twinsite
        mode: "0640"
      with_fileglob: "{{ [twinsite_cluster_file | dirname, 'exclusions.toml'] | path_join }}"

    - name: Write this host's settings
      ansible.builtin.template:
        src: "{{ item }}.j2"
        dest: "/etc/twinsite/{{ item }}"
        owner: root
        group: twinsite
        mode: "0640"
      loop: [node.toml, client.toml]

    - name: Copy the cluster's authority, and this host's certificate, key and passwords
      ansible.builtin.copy:
        src: "{{ item }}"
        dest: /etc/twinsite/credentials/
        owner: root
        group: root
        mode: "0600"
      loop: "{{ twinsite_files }}"
      no_log: true

    - name: Pass a renewed certificate to running services, because systemd does so only at their start
      ansible.builtin.command: twinsite credentials install
      changed_when: false

    - name: Check the host and its configuration
      ansible.builtin.command: twinsite check --config /etc/twinsite/node.toml
      changed_when: false

- name: Start the guardians, then the nodes
  hosts: twinsite
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Start each service on every host before the next one
      ansible.builtin.systemd:
        name: "{{ item }}"
        enabled: true
        state: started
      loop: [twinsite-guardian, twinsite-node]

    - name: Wait for a quorum
      ansible.builtin.command: twinsite status --json
      register: twinsite_status
      until: twinsite_status.rc == 0 and (twinsite_status.stdout | from_json).quorum
      retries: 30
      delay: 2
      changed_when: false
