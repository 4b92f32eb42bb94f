# Like alerts_test.yml, for the cases that last a day. Their longer interval keeps the test short.
rule_files:
  - alerts.yml
evaluation_interval: 2m

tests:
  - name: what can wait until the morning
    interval: 1m
    input_series:
      - { series: 'up{job="twinsite-meet", instance="sbg-1"}', values: "1x1500" }
      - { series: 'twinsite_decisions_total{job="twinsite-meet", kind="failover", instance="sbg-1"}', values: "0x1490 1x10" }
      - { series: 'twinsite_near_failovers_total{job="twinsite-meet", instance="sbg-1"}', values: "0x1490 1x10" }
      - { series: 'twinsite_paused{job="twinsite-meet", instance="sbg-1"}', values: "1x1500" }
      - { series: 'twinsite_node_info{job="twinsite-meet", version="1.0.0", instance="gra-1"}', values: "1x1500" }
      - { series: 'twinsite_node_info{job="twinsite-meet", version="1.0.1", instance="sbg-1"}', values: "1x1500" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 1500m
        exp_samples:
          - { labels: '{alertname="TwinsiteFailedOver"}', value: 1 }
          - { labels: '{alertname="TwinsiteNearFailover"}', value: 1 }
          - { labels: '{alertname="TwinsitePaused"}', value: 1 }
          - { labels: '{alertname="TwinsiteVersionsDiffer"}', value: 1 }

  - name: no alert fires for a series that is merely missing
    interval: 1m
    input_series:
      - { series: 'up{job="twinsite-meet", instance="gra-1"}', values: "1x1500" }
    promql_expr_test:
      - { expr: 'count_over_time(ALERTS[1500m])', eval_time: 1500m, exp_samples: [] }
