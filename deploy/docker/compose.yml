# One host of a cluster, for Docker or podman. /etc/twinsite holds the same files as without containers (HA_SETUP.md).
# Start with `docker compose up --detach`. If node.toml has [redis], put `--profile redis` before `up`.
# To stop, run `docker compose stop node`, and then `docker compose --profile redis stop`.

x-host: &host
  image: twinsite
  # The floating IP goes on the host's interface, and the proxy must see the clients' real addresses.
  network_mode: host
  # The guardian kills a hung node by its process id, so both need the same PID namespace. It must be the host's, because a
  # container's namespace ends with that container.
  pid: host
  # Runs as user 0, with only the capabilities listed below.
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  read_only: true
  restart: unless-stopped
  volumes:
    - /etc/twinsite:/etc/twinsite:ro
    - /var/lib/twinsite:/var/lib/twinsite
    # Meeting instances read their announced address here.
    - /run/twinsite/announced:/run/twinsite/announced
    # For the Redis endpoint's Unix socket, if node.toml names one.
    - /run/twinsite-redis:/run/twinsite-redis
  logging:
    driver: json-file
    options:
      max-size: 50m

services:
  guardian:
    <<: *host
    command: [guardian, --config, /etc/twinsite/node.toml, --log, json]
    cap_add: [IPC_LOCK, NET_ADMIN, NET_BIND_SERVICE, SYS_NICE]
    # Exempt from the OOM killer.
    oom_score_adj: -1000
    ulimits:
      memlock: -1

  node:
    <<: *host
    command: [node, --config, /etc/twinsite/node.toml, --log, json]
    depends_on: [guardian]
    cap_add: [NET_ADMIN, NET_BIND_SERVICE, NET_RAW, SYS_NICE]
    # For the relay, which keeps connections through a switchover.
    devices: [/dev/net/tun]
    oom_score_adj: -500
    ulimits:
      nofile: 65536
    # Time to hand over clients and floating IPs.
    stop_grace_period: 45s

  # The Redis of the local programs, at the host's loopback address. It keeps their connections through a failover.
  redis-endpoint:
    <<: *host
    profiles: [redis]
    command: [redis-endpoint, --config, /etc/twinsite/node.toml, --log, json]
    oom_score_adj: -500
    ulimits:
      nofile: 65536
