# Two sites with two proxies each, and a witness elsewhere. The names match cluster.toml. `twinsite_instances` lists the
# meeting instances on a host, which read their announced address in /run/twinsite/announced.
twinsite:
  hosts:
    gra-1: { ansible_host: 10.1.0.1, twinsite_instances: [gra-meet-1, gra-meet-2] }
    gra-2: { ansible_host: 10.1.0.2, twinsite_instances: [gra-meet-3] }
    sbg-1: { ansible_host: 10.2.0.1, twinsite_instances: [sbg-meet-1, sbg-meet-2] }
    sbg-2: { ansible_host: 10.2.0.2, twinsite_instances: [sbg-meet-3] }
    wit-1: { ansible_host: 10.3.0.1 }
  vars:
    # On the machine that runs the playbooks:
    twinsite_package: files/twinsite_0.19.0_amd64.deb # made by `cargo xtask package`
    twinsite_cluster_file: files/meet/cluster.toml # files/meet is the folder of `twinsite init`
    twinsite_credentials: files/meet/hosts # or a folder with ca.pem, and for each host a folder with node.pem, node.key and passwords
    # The one host that bootstraps a new cluster.
    twinsite_bootstrap: gra-1
    # The metrics address of each host.
    twinsite_metrics: "{{ ansible_host }}:7102"
    # Further tables of node.toml, for all hosts or for one:
    # twinsite_settings: |
    #   [redis]
    #   listen = "127.0.0.1:6379"
