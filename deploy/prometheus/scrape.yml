# Scrape job for prometheus.yml. Give each cluster its own job, with a name that begins with `twinsite`.
scrape_configs:
  - job_name: twinsite-meet
    scrape_interval: 5s
    static_configs:
      - targets: ["10.1.0.1:7102", "10.1.0.2:7102", "10.2.0.1:7102", "10.2.0.2:7102", "10.3.0.1:7102"]
rule_files:
  - /usr/share/twinsite/prometheus/alerts.yml
