# Alerts for twinsite. Every node exports the metrics at `metrics.listen` of its node.toml (see scrape.yml); the names of
# the jobs that scrape clusters begin with `twinsite`. What to do is in HA_SETUP.md, section 9, under the name of the alert.
groups:
  - name: twinsite
    rules:
      # --- People notice, or will with the next failure.
      - alert: TwinsiteNobodyAnswers
        expr: sum by (job, ip) (twinsite_floating_ip_answers) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "No node answers for the floating IP {{ $labels.ip }}"
          runbook: "HA_SETUP.md#twinsitenobodyanswers"
      - alert: TwinsiteTwoAnswer
        expr: sum by (job, ip) (twinsite_floating_ip_answers) > 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} nodes answer for the floating IP {{ $labels.ip }}"
          runbook: "HA_SETUP.md#twinsitetwoanswer"
      - alert: TwinsiteNoQuorum
        expr: max by (job) (twinsite_quorum_known) == 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "No node hears a quorum: nothing fails over"
          runbook: "HA_SETUP.md#twinsitenoquorum"
      - alert: TwinsiteAddressConflict
        expr: max by (job) (twinsite_alarm{alarm="address-conflict"}) >= 1
        labels: { severity: critical }
        annotations:
          summary: "A host that is no node answers for a floating IP"
          runbook: "HA_SETUP.md#twinsiteaddressconflict"
      - alert: TwinsiteSiteUnhealthy
        expr: max by (job) (twinsite_alarm{alarm="site-unhealthy"}) >= 1
        labels: { severity: critical }
        annotations:
          summary: "No upstream of the owner's site is well, and no other site is better"
          runbook: "HA_SETUP.md#twinsitesiteunhealthy"
      - alert: TwinsiteRedisMissing
        expr: max by (job) (twinsite_alarm{alarm="redis-missing"}) >= 1
        labels: { severity: critical }
        annotations:
          summary: "No server of the managed Redis can be used: people cannot log in"
          runbook: "HA_SETUP.md#twinsiteredismissing"
      - alert: TwinsiteServerErrors
        expr: |
          sum by (job) (rate(twinsite_proxy_answers_total{class="5xx"}[5m]))
            / sum by (job) (rate(twinsite_proxy_answers_total[5m])) > 0.05
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the answers are errors of the server"
          runbook: "HA_SETUP.md#twinsiteservererrors"

      # --- It works, and the next failure will hurt.
      - alert: TwinsiteNodeDown
        expr: up{job=~"twinsite.*"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The node at {{ $labels.instance }} does not answer"
          runbook: "HA_SETUP.md#twinsitenodedown"
      - alert: TwinsiteNodeCutOff
        expr: (twinsite_quorum_known == 0) and on (job) (max by (job) (twinsite_quorum_known) == 1)
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The node at {{ $labels.instance }} does not hear the others"
          runbook: "HA_SETUP.md#twinsitenodecutoff"
      - alert: TwinsiteRedundancyLost
        expr: max by (job) (twinsite_alarm{alarm="redundancy-lost"}) >= 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Voters are missing: fewer further failures are tolerated"
          runbook: "HA_SETUP.md#twinsiteredundancylost"
      - alert: TwinsiteNoStandby
        expr: max by (job) (twinsite_alarm{alarm="no-standby"}) >= 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Nobody could take the floating IP over now"
          runbook: "HA_SETUP.md#twinsitenostandby"
      - alert: TwinsiteNotServed
        expr: max by (job) (twinsite_alarm{alarm="not-served"}) >= 1
        labels: { severity: critical }
        annotations:
          summary: "Nobody answers for a floating IP, and the cluster waits for a person"
          runbook: "HA_SETUP.md#twinsitenotserved"
      - alert: TwinsiteBreakerOpen
        expr: max by (job) (twinsite_alarm{alarm="breaker-open"}) >= 1
        labels: { severity: warning }
        annotations:
          summary: "Too many automatic failovers: a floating IP leaves no living owner by itself any more"
          runbook: "HA_SETUP.md#twinsitebreakeropen"
      - alert: TwinsiteNotVerified
        expr: max by (job) (twinsite_alarm{alarm="not-verified"}) >= 1
        labels: { severity: warning }
        annotations:
          summary: "A floating IP has moved and was not seen to answer from outside"
          runbook: "HA_SETUP.md#twinsitenotverified"
      - alert: TwinsiteDrift
        expr: max by (job) (twinsite_alarm{alarm="drift"}) >= 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "What is agreed, held, seen from outside and announced does not fit together"
          runbook: "HA_SETUP.md#twinsitedrift"
      - alert: TwinsiteFailoverPending
        expr: max by (job) (twinsite_alarm{alarm="failover-pending"}) >= 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A provider does not route a floating IP to its owner"
          runbook: "HA_SETUP.md#twinsitefailoverpending"
      - alert: TwinsiteProviderUnable
        expr: max by (job) (twinsite_alarm{alarm="provider-unable"}) >= 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A node could not move a floating IP at its provider"
          runbook: "HA_SETUP.md#twinsiteproviderunable"
      - alert: TwinsiteNodeUnable
        expr: max by (job) (twinsite_alarm{alarm="node-unable"}) >= 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A node could not serve a floating IP that it may own"
          runbook: "HA_SETUP.md#twinsitenodeunable"
      - alert: TwinsiteMediaLost
        expr: max by (job) (twinsite_alarm{alarm="media-lost"}) >= 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Media does not reach meeting instances through a floating IP"
          runbook: "HA_SETUP.md#twinsitemedialost"
      - alert: TwinsiteRedisAlone
        expr: max by (job) (twinsite_alarm{alarm="redis-alone"}) >= 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The primary Redis has no replica: what it is told is lost with it"
          runbook: "HA_SETUP.md#twinsiteredisalone"
      - alert: TwinsiteRedisUnanswered
        expr: sum by (job, instance) (increase(twinsite_redis_endpoint_unanswered_total[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "The Redis endpoint at {{ $labels.instance }} had no answer for {{ $value }} commands"
          runbook: "HA_SETUP.md#twinsiteredisunanswered"
      - alert: TwinsiteUpstreamUnhealthy
        expr: max by (job, site, upstream) (twinsite_upstream_verdict{verdict="unhealthy"}) == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The upstream {{ $labels.upstream }} at {{ $labels.site }} is unhealthy"
          runbook: "HA_SETUP.md#twinsiteupstreamunhealthy"
      - alert: TwinsiteStoreAway
        expr: min by (job) (twinsite_sessions_store_up) == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A node does not reach the store of the rooms"
          runbook: "HA_SETUP.md#twinsitestoreaway"
      - alert: TwinsiteFull
        expr: sum by (job, instance, why) (increase(twinsite_proxy_connections_refused_total[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "The node at {{ $labels.instance }} sends clients away ({{ $labels.why }})"
          runbook: "HA_SETUP.md#twinsitefull"
      - alert: TwinsiteCertificateExpires
        expr: min by (job, certificate) (twinsite_certificate_expires_seconds) - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate {{ $labels.certificate }} ends in {{ $value | humanizeDuration }}"
          runbook: "HA_SETUP.md#twinsitecertificateexpires"
      - alert: TwinsiteNodeCertificateExpires
        expr: min by (job, instance) (twinsite_node_certificate_expires_seconds) - time() < 60 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate of the node at {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          runbook: "HA_SETUP.md#twinsitenodecertificateexpires"
      - alert: TwinsiteCertificateUnusable
        expr: sum by (job, instance) (increase(twinsite_certificate_loads_total{result="failed"}[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "The node at {{ $labels.instance }} cannot use a new certificate"
          runbook: "HA_SETUP.md#twinsitecertificateunusable"

      # --- Worth knowing in the morning.
      - alert: TwinsiteFailedOver
        expr: sum by (job) (increase(twinsite_decisions_total{kind="failover"}[15m])) > 0
        labels: { severity: info }
        annotations:
          summary: "A floating IP has failed over"
          runbook: "HA_SETUP.md#twinsitefailedover"
      - alert: TwinsiteNearFailover
        expr: sum by (job) (increase(twinsite_near_failovers_total[15m])) > 0
        labels: { severity: info }
        annotations:
          summary: "The owner of a floating IP was silent for most of its lease, and came back in time"
          runbook: "HA_SETUP.md#twinsitenearfailover"
      - alert: TwinsitePaused
        expr: max by (job) (twinsite_paused) == 1
        for: 2h
        labels: { severity: info }
        annotations:
          summary: "Automatic moves have been paused for two hours"
          runbook: "HA_SETUP.md#twinsitepaused"
      - alert: TwinsiteVersionsDiffer
        expr: count by (job) (count by (job, version) (twinsite_node_info)) > 1
        for: 1d
        labels: { severity: info }
        annotations:
          summary: "An upgrade was begun and not ended: {{ $value }} versions run"
          runbook: "HA_SETUP.md#twinsiteversionsdiffer"
