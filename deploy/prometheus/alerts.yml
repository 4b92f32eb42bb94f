# Alerts for twinsite. Every node exports its metrics at `metrics.listen` of its node.toml (see scrape.yml). The names of
# the scrape jobs must begin with `twinsite`. docs/alarms.md has a runbook for each alert.
groups:
  - name: twinsite
    rules:
      # --- Users are affected, or will be at the next failure.
      # Without a node, the other alerts have no series and stay silent.
      - alert: TwinsiteAllNodesDown
        expr: sum by (job) (up{job=~"twinsite.*"}) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "No node of {{ $labels.job }} responds"
          runbook: "docs/alarms.md#twinsiteallnodesdown"
      - alert: TwinsiteNotScraped
        expr: absent(up{job=~"twinsite.*"})
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus has no twinsite node among its targets"
          runbook: "docs/alarms.md#twinsitenotscraped"
      - alert: TwinsiteNobodyAnswers
        expr: (sum by (job, ip) (twinsite_floating_ip_answers) or 0 * max by (job, ip) (twinsite_floating_ip_epoch)) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "No node answers for the floating IP {{ $labels.ip }}"
          runbook: "docs/alarms.md#twinsitenobodyanswers"
      - alert: TwinsiteTwoAnswer
        expr: sum by (job, ip) (twinsite_floating_ip_answers) > 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} nodes answer for the floating IP {{ $labels.ip }}"
          runbook: "docs/alarms.md#twinsitetwoanswer"
      - alert: TwinsiteNoQuorum
        expr: max by (job) (twinsite_quorum_known) == 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "No node has a quorum: failover is impossible"
          runbook: "docs/alarms.md#twinsitenoquorum"
      - alert: TwinsiteAddressConflict
        expr: max by (job) (twinsite_alarm{alarm="address-conflict"}) >= 1
        labels: { severity: critical }
        annotations:
          summary: "A host outside the cluster answers for a floating IP"
          runbook: "docs/alarms.md#twinsiteaddressconflict"
      - alert: TwinsiteSiteUnhealthy
        expr: max by (job) (twinsite_alarm{alarm="site-unhealthy"}) >= 1
        labels: { severity: critical }
        annotations:
          summary: "A site has no healthy upstream"
          runbook: "docs/alarms.md#twinsitesiteunhealthy"
      - alert: TwinsiteRouteDown
        expr: max by (job) (twinsite_alarm{alarm="route-down"}) >= 1
        labels: { severity: critical }
        annotations:
          summary: "An HTTP route serves no client"
          runbook: "docs/alarms.md#twinsiteroutedown"
      - alert: TwinsiteTcpRouteDown
        expr: max by (job) (twinsite_alarm{alarm="tcp-route-down"}) >= 1
        labels: { severity: critical }
        annotations:
          summary: "A TCP route serves no client"
          runbook: "docs/alarms.md#twinsitetcproutedown"
      - alert: TwinsiteProgramFails
        expr: max by (job) (twinsite_alarm{alarm="program-fails"}) >= 1
        labels: { severity: critical }
        annotations:
          summary: "The local program fails on the owner of a floating IP"
          runbook: "docs/alarms.md#twinsiteprogramfails"
      - alert: TwinsiteRedisMissing
        expr: max by (job) (twinsite_alarm{alarm="redis-missing"}) >= 1
        labels: { severity: critical }
        annotations:
          summary: "No server of the managed Redis is usable: users cannot log in"
          runbook: "docs/alarms.md#twinsiteredismissing"
      - alert: TwinsiteRequestsFail
        expr: max by (job) (twinsite_alarm{alarm="requests-fail"}) >= 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A high share of the requests through a node fails"
          runbook: "docs/alarms.md#twinsiterequestsfail"
      - alert: TwinsiteServerErrors
        expr: |
          sum by (job) (rate(twinsite_proxy_answers_total{class="5xx"}[5m]))
            / sum by (job) (rate(twinsite_proxy_answers_total[5m])) > 0.05
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the responses are server errors"
          runbook: "docs/alarms.md#twinsiteservererrors"

      # --- The service works, but the next failure will cause an outage.
      - alert: TwinsiteNodeDown
        expr: up{job=~"twinsite.*"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The node at {{ $labels.instance }} does not respond"
          runbook: "docs/alarms.md#twinsitenodedown"
      - alert: TwinsiteNodeCutOff
        expr: (twinsite_quorum_known == 0) and on (job) (max by (job) (twinsite_quorum_known) == 1)
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The node at {{ $labels.instance }} cannot reach the other nodes"
          runbook: "docs/alarms.md#twinsitenodecutoff"
      - alert: TwinsiteRedundancyLost
        expr: max by (job) (twinsite_alarm{alarm="redundancy-lost"}) >= 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Voters are missing: fewer further failures are tolerated"
          runbook: "docs/alarms.md#twinsiteredundancylost"
      - alert: TwinsiteNoStandby
        expr: max by (job) (twinsite_alarm{alarm="no-standby"}) >= 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "No node could take over the floating IP now"
          runbook: "docs/alarms.md#twinsitenostandby"
      - alert: TwinsiteNotServed
        expr: max by (job) (twinsite_alarm{alarm="not-served"}) >= 1
        labels: { severity: critical }
        annotations:
          summary: "No node serves a floating IP, and the cluster waits for an operator"
          runbook: "docs/alarms.md#twinsitenotserved"
      - alert: TwinsiteBreakerOpen
        expr: max by (job) (twinsite_alarm{alarm="breaker-open"}) >= 1
        labels: { severity: warning }
        annotations:
          summary: "Too many automatic failovers: a floating IP stays with an owner that still serves some clients"
          runbook: "docs/alarms.md#twinsitebreakeropen"
      - alert: TwinsiteNotVerified
        expr: max by (job) (twinsite_alarm{alarm="not-verified"}) >= 1
        labels: { severity: warning }
        annotations:
          summary: "A floating IP has moved, and the move was not verified from outside"
          runbook: "docs/alarms.md#twinsitenotverified"
      - alert: TwinsiteDrift
        expr: max by (job) (twinsite_alarm{alarm="drift"}) >= 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The agreed owner, the holder, the response from outside and the announced address do not match"
          runbook: "docs/alarms.md#twinsitedrift"
      - alert: TwinsiteFailoverPending
        expr: max by (job) (twinsite_alarm{alarm="failover-pending"}) >= 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A provider does not route a floating IP to its owner"
          runbook: "docs/alarms.md#twinsitefailoverpending"
      - alert: TwinsiteProviderUnable
        expr: max by (job) (twinsite_alarm{alarm="provider-unable"}) >= 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A node cannot move a floating IP at its provider"
          runbook: "docs/alarms.md#twinsiteproviderunable"
      - alert: TwinsiteNodeUnable
        expr: max by (job) (twinsite_alarm{alarm="node-unable"}) >= 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A node could not serve a floating IP that it may own"
          runbook: "docs/alarms.md#twinsitenodeunable"
      - alert: TwinsiteNodeDegraded
        expr: max by (job) (twinsite_alarm{alarm="node-degraded"}) >= 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A node has a fault of its disk, clock, files or other resources"
          runbook: "docs/alarms.md#twinsitenodedegraded"
      - alert: TwinsiteMediaLost
        expr: max by (job) (twinsite_alarm{alarm="media-lost"}) >= 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Media does not reach meeting instances through a floating IP"
          runbook: "docs/alarms.md#twinsitemedialost"
      - alert: TwinsiteMoveFailed
        expr: max by (job) (twinsite_alarm{alarm="move-failed"}) >= 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The last move of a floating IP to a standby did not bring the clients there"
          runbook: "docs/alarms.md#twinsitemovefailed"
      - alert: TwinsiteEntranceClosed
        expr: max by (job) (twinsite_alarm{alarm="entrance-closed"}) >= 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A second entrance refuses its clients"
          runbook: "docs/alarms.md#twinsiteentranceclosed"
      - alert: TwinsiteRedisAlone
        expr: max by (job) (twinsite_alarm{alarm="redis-alone"}) >= 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The primary Redis has no replica: its data would be lost with it"
          runbook: "docs/alarms.md#twinsiteredisalone"
      - alert: TwinsiteRedisImpaired
        expr: max by (job) (twinsite_alarm{alarm="redis-impaired"}) >= 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A Redis rejects writes, soon will, or is out of the owner's reach"
          runbook: "docs/alarms.md#twinsiteredisimpaired"
      - alert: TwinsiteRedisUnanswered
        expr: sum by (job, instance) (increase(twinsite_redis_endpoint_unanswered_total[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "The Redis endpoint at {{ $labels.instance }} got no response to {{ $value }} commands"
          runbook: "docs/alarms.md#twinsiteredisunanswered"
      - alert: TwinsiteUpstreamUnhealthy
        expr: max by (job, site, upstream) (twinsite_upstream_verdict{verdict="unhealthy"}) == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The upstream {{ $labels.upstream }} at {{ $labels.site }} is unhealthy"
          runbook: "docs/alarms.md#twinsiteupstreamunhealthy"
      - alert: TwinsiteStoreAway
        expr: min by (job) (twinsite_sessions_store_up) == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A node cannot reach the room store"
          runbook: "docs/alarms.md#twinsitestoreaway"
      - alert: TwinsiteFull
        expr: sum by (job, instance, why) (increase(twinsite_proxy_connections_refused_total[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "The node at {{ $labels.instance }} rejects clients ({{ $labels.why }})"
          runbook: "docs/alarms.md#twinsitefull"
      - alert: TwinsiteCertificateNotRenewed
        expr: max by (job) (twinsite_alarm{alarm="certificate-not-renewed"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "The cluster fails to order an HTTPS certificate"
          runbook: "docs/alarms.md#twinsitecertificatenotrenewed"
      - alert: TwinsiteCertificateExpires
        expr: min by (job, certificate) (twinsite_certificate_expires_seconds) - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate {{ $labels.certificate }} expires in {{ $value | humanizeDuration }}"
          runbook: "docs/alarms.md#twinsitecertificateexpires"
      - alert: TwinsiteNodeCertificateExpires
        expr: min by (job, instance) (twinsite_node_certificate_expires_seconds) - time() < 60 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate of the node at {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          runbook: "docs/alarms.md#twinsitenodecertificateexpires"
      - alert: TwinsiteCertificateUnusable
        expr: sum by (job, instance) (increase(twinsite_certificate_loads_total{result="failed"}[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "The node at {{ $labels.instance }} cannot use a new certificate"
          runbook: "docs/alarms.md#twinsitecertificateunusable"

      # --- For information.
      - alert: TwinsiteFailedOver
        expr: sum by (job) (increase(twinsite_decisions_total{kind="failover"}[15m])) > 0
        labels: { severity: info }
        annotations:
          summary: "A floating IP has failed over"
          runbook: "docs/alarms.md#twinsitefailedover"
      - alert: TwinsiteNearFailover
        expr: sum by (job) (increase(twinsite_near_failovers_total[15m])) > 0
        labels: { severity: info }
        annotations:
          summary: "The owner of a floating IP was silent for more than half of its lease, and returned in time"
          runbook: "docs/alarms.md#twinsitenearfailover"
      - alert: TwinsitePaused
        expr: max by (job) (twinsite_paused) == 1
        for: 2h
        labels: { severity: info }
        annotations:
          summary: "Automatic moves have been paused for two hours"
          runbook: "docs/alarms.md#twinsitepaused"
      - alert: TwinsiteVersionsDiffer
        expr: count by (job) (count by (job, version) (twinsite_node_info)) > 1
        for: 1d
        labels: { severity: info }
        annotations:
          summary: "An upgrade is unfinished: {{ $value }} versions are running"
          runbook: "docs/alarms.md#twinsiteversionsdiffer"
