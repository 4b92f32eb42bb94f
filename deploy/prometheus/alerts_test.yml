# promtool test rules alerts_test.yml: checks that each alert fires for its condition, and that no other alert does.
rule_files:
  - alerts.yml
evaluation_interval: 15s

tests:
  - name: a healthy cluster says nothing, and a planned move is none of anybody's business
    interval: 15s
    input_series:
      - { series: 'up{job="twinsite-meet", instance="gra-1"}', values: "1x240" }
      - { series: 'up{job="twinsite-meet", instance="sbg-1"}', values: "1x240" }
      - { series: 'up{job="node-exporter", instance="sbg-1"}', values: "0x240" }
      - { series: 'twinsite_quorum_known{job="twinsite-meet", instance="gra-1"}', values: "1x240" }
      - { series: 'twinsite_quorum_known{job="twinsite-meet", instance="sbg-1"}', values: "1x240" }
      # One scrape sees the old owner and the next one the new owner, so two nodes or none appear to answer for a moment.
      - { series: 'twinsite_floating_ip_answers{job="twinsite-meet", ip="public", instance="gra-1"}', values: "1x20 1 0x40 0 1x177" }
      - { series: 'twinsite_floating_ip_answers{job="twinsite-meet", ip="public", instance="sbg-1"}', values: "0x20 1 1x40 0 0x177" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="redundancy-lost", instance="gra-1"}', values: "0x240" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="no-standby", instance="gra-1"}', values: "0x20 1 0x219" }
      - { series: 'twinsite_decisions_total{job="twinsite-meet", kind="switchover", instance="gra-1"}', values: "0x20 1x219" }
      - { series: 'twinsite_decisions_total{job="twinsite-meet", kind="failover", instance="gra-1"}', values: "3x240" }
      - { series: 'twinsite_proxy_answers_total{job="twinsite-meet", class="2xx", instance="gra-1"}', values: "0+1000x240" }
      - { series: 'twinsite_proxy_answers_total{job="twinsite-meet", class="5xx", instance="gra-1"}', values: "0+1x240" }
      - { series: 'twinsite_proxy_connections_refused_total{job="twinsite-meet", why="descriptors", instance="gra-1"}', values: "0x240" }
      - { series: 'twinsite_certificate_expires_seconds{job="twinsite-meet", certificate="meet", instance="gra-1"}', values: "2592000x240" }
      - { series: 'twinsite_sessions_store_up{job="twinsite-meet", instance="gra-1"}', values: "1x30 0x4 1x206" }
      - { series: 'twinsite_node_info{job="twinsite-meet", node="gra-1", version="1.0.0", instance="gra-1"}', values: "1x240" }
      - { series: 'twinsite_node_info{job="twinsite-meet", node="sbg-1", version="1.0.1", instance="sbg-1"}', values: "1x240" }
    promql_expr_test:
      - { expr: 'count_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 1h, exp_samples: [] }

  - name: a site is lost with its node, and what answers is not enough
    interval: 15s
    input_series:
      - { series: 'up{job="twinsite-meet", instance="gra-1"}', values: "1x8 0x40" }
      - { series: 'up{job="twinsite-meet", instance="sbg-1"}', values: "1x48" }
      - { series: 'twinsite_quorum_known{job="twinsite-meet", instance="gra-1"}', values: "1x8 stale" }
      - { series: 'twinsite_quorum_known{job="twinsite-meet", instance="sbg-1"}', values: "1x8 0x40" }
      - { series: 'twinsite_floating_ip_answers{job="twinsite-meet", ip="public", instance="gra-1"}', values: "1x8 stale" }
      - { series: 'twinsite_floating_ip_answers{job="twinsite-meet", ip="public", instance="sbg-1"}', values: "0x48" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="TwinsiteNodeDown"}', value: 1 }
          - { labels: '{alertname="TwinsiteNoQuorum"}', value: 1 }
          - { labels: '{alertname="TwinsiteNobodyAnswers"}', value: 1 }

  - name: one node does not hear the others, and two answer
    interval: 15s
    input_series:
      - { series: 'up{job="twinsite-meet", instance="sbg-1"}', values: "1x1500" }
      - { series: 'twinsite_quorum_known{job="twinsite-meet", instance="gra-1"}', values: "0x40" }
      - { series: 'twinsite_quorum_known{job="twinsite-meet", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_floating_ip_answers{job="twinsite-meet", ip="public", instance="gra-1"}', values: "1x40" }
      - { series: 'twinsite_floating_ip_answers{job="twinsite-meet", ip="public", instance="sbg-1"}', values: "1x40" }
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="TwinsiteNodeCutOff", instance="gra-1"}', value: 1 }
          - { labels: '{alertname="TwinsiteTwoAnswer"}', value: 1 }

  - name: every alarm of the cluster
    interval: 15s
    input_series:
      - { series: 'up{job="twinsite-meet", instance="sbg-1"}', values: "1x1500" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="redundancy-lost", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="no-standby", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="not-served", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="breaker-open", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="not-verified", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="drift", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="address-conflict", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="failover-pending", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="provider-unable", instance="sbg-1"}', values: "2x40" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="node-unable", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="media-lost", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="site-unhealthy", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="route-down", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="tcp-route-down", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="program-fails", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="redis-missing", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="certificate-not-renewed", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="move-failed", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="entrance-closed", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="redis-alone", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="requests-fail", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="node-degraded", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="redis-impaired", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_alarm{job="twinsite-meet", alarm="site-unhealthy", instance="gra-1"}', values: "0x40" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="TwinsiteRedundancyLost"}', value: 1 }
          - { labels: '{alertname="TwinsiteNoStandby"}', value: 1 }
          - { labels: '{alertname="TwinsiteNotServed"}', value: 1 }
          - { labels: '{alertname="TwinsiteBreakerOpen"}', value: 1 }
          - { labels: '{alertname="TwinsiteNotVerified"}', value: 1 }
          - { labels: '{alertname="TwinsiteDrift"}', value: 1 }
          - { labels: '{alertname="TwinsiteAddressConflict"}', value: 1 }
          - { labels: '{alertname="TwinsiteSiteUnhealthy"}', value: 1 }
          - { labels: '{alertname="TwinsiteRouteDown"}', value: 1 }
          - { labels: '{alertname="TwinsiteTcpRouteDown"}', value: 1 }
          - { labels: '{alertname="TwinsiteProgramFails"}', value: 1 }
          - { labels: '{alertname="TwinsiteFailoverPending"}', value: 1 }
          - { labels: '{alertname="TwinsiteProviderUnable"}', value: 1 }
          - { labels: '{alertname="TwinsiteNodeUnable"}', value: 1 }
          - { labels: '{alertname="TwinsiteMediaLost"}', value: 1 }
          - { labels: '{alertname="TwinsiteRedisMissing"}', value: 1 }
          - { labels: '{alertname="TwinsiteCertificateNotRenewed"}', value: 1 }
          - { labels: '{alertname="TwinsiteMoveFailed"}', value: 1 }
          - { labels: '{alertname="TwinsiteEntranceClosed"}', value: 1 }
          - { labels: '{alertname="TwinsiteRedisAlone"}', value: 1 }
          - { labels: '{alertname="TwinsiteRequestsFail"}', value: 1 }
          - { labels: '{alertname="TwinsiteNodeDegraded"}', value: 1 }
          - { labels: '{alertname="TwinsiteRedisImpaired"}', value: 1 }

  - name: what the proxy, its upstreams, its store and its certificates can have
    interval: 15s
    input_series:
      - { series: 'up{job="twinsite-meet", instance="sbg-1"}', values: "1x1500" }
      - { series: 'twinsite_upstream_verdict{job="twinsite-meet", site="gra", upstream="gra-meet-1", verdict="unhealthy", instance="sbg-1"}', values: "1x40" }
      - { series: 'twinsite_upstream_verdict{job="twinsite-meet", site="gra", upstream="gra-meet-2", verdict="unhealthy", instance="sbg-1"}', values: "0x40" }
      - { series: 'twinsite_sessions_store_up{job="twinsite-meet", instance="sbg-1"}', values: "0x40" }
      - { series: 'twinsite_redis_endpoint_unanswered_total{job="twinsite-meet", instance="sbg-1"}', values: "0x30 2x10" }
      - { series: 'twinsite_proxy_answers_total{job="twinsite-meet", class="2xx", instance="sbg-1"}', values: "0+90x40" }
      - { series: 'twinsite_proxy_answers_total{job="twinsite-meet", class="5xx", instance="sbg-1"}', values: "0+10x40" }
      - { series: 'twinsite_proxy_connections_refused_total{job="twinsite-meet", why="descriptors", instance="sbg-1"}', values: "0x30 4x10" }
      - { series: 'twinsite_certificate_expires_seconds{job="twinsite-meet", certificate="meet", instance="sbg-1"}', values: "864000x40" }
      - { series: 'twinsite_node_certificate_expires_seconds{job="twinsite-meet", instance="sbg-1"}', values: "864000x40" }
      - { series: 'twinsite_certificate_loads_total{job="twinsite-meet", result="failed", instance="sbg-1"}', values: "0x30 1x10" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="TwinsiteUpstreamUnhealthy"}', value: 1 }
          - { labels: '{alertname="TwinsiteStoreAway"}', value: 1 }
          - { labels: '{alertname="TwinsiteRedisUnanswered"}', value: 1 }
          - { labels: '{alertname="TwinsiteServerErrors"}', value: 1 }
          - { labels: '{alertname="TwinsiteFull"}', value: 1 }
          - { labels: '{alertname="TwinsiteCertificateExpires"}', value: 1 }
          - { labels: '{alertname="TwinsiteNodeCertificateExpires"}', value: 1 }
          - { labels: '{alertname="TwinsiteCertificateUnusable"}', value: 1 }

  - name: no series exists at all
    input_series: []
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="TwinsiteNotScraped"}', value: 1 }

  - name: all nodes are gone, and their series with them
    interval: 15s
    input_series:
      - { series: 'up{job="twinsite-meet", instance="gra-1"}', values: "1x8 0x80" }
      - { series: 'up{job="twinsite-meet", instance="sbg-1"}', values: "1x8 0x80" }
      - { series: 'up{job="twinsite-other", instance="rbx-1"}', values: "1x88" }
      - { series: 'twinsite_quorum_known{job="twinsite-meet", instance="gra-1"}', values: "1x8 stale" }
      - { series: 'twinsite_floating_ip_answers{job="twinsite-meet", ip="public", instance="gra-1"}', values: "1x8 stale" }
    promql_expr_test:
      - expr: 'count by (alertname, job, severity) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples:
          - { labels: '{alertname="TwinsiteAllNodesDown", job="twinsite-meet", severity="critical"}', value: 1 }
          - { labels: '{alertname="TwinsiteNodeDown", job="twinsite-meet", severity="warning"}', value: 2 }

  - name: only the witness is left
    interval: 15s
    input_series:
      - { series: 'up{job="twinsite-meet", instance="gra-1"}', values: "1x8 0x80" }
      - { series: 'up{job="twinsite-meet", instance="wit-1"}', values: "1x88" }
      - { series: 'twinsite_floating_ip_answers{job="twinsite-meet", ip="public", instance="gra-1"}', values: "1x8 stale" }
      - { series: 'twinsite_floating_ip_epoch{job="twinsite-meet", ip="public", instance="wit-1"}', values: "4x88" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples:
          - { labels: '{alertname="TwinsiteNobodyAnswers"}', value: 1 }
          - { labels: '{alertname="TwinsiteNodeDown"}', value: 1 }

  # The query from docs/guides/redis.md.
  - name: how many bytes replicas of a managed Redis are behind
    interval: 15s
    input_series:
      - { series: 'twinsite_redis_server_offset_bytes{job="twinsite-meet", instance="gra-1"}', values: "1000x4" }
      - { series: 'twinsite_redis_server_offset_bytes{job="twinsite-meet", instance="sbg-1"}', values: "800x4" }
    promql_expr_test:
      - expr: 'max by (job) (twinsite_redis_server_offset_bytes) - on (job) group_right twinsite_redis_server_offset_bytes'
        eval_time: 1m
        exp_samples:
          - { labels: '{job="twinsite-meet", instance="gra-1"}', value: 0 }
          - { labels: '{job="twinsite-meet", instance="sbg-1"}', value: 200 }
