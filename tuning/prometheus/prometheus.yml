# Scrapes the five nodes of `quorate demo`. For another cluster, list its admin endpoints.
# Beyond loopback they need the token and the CA that docs/operating/tls.md shows.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: quorate
    static_configs:
      - targets: ["127.0.0.1:7201", "127.0.0.1:7202", "127.0.0.1:7203", "127.0.0.1:7204", "127.0.0.1:7205"]
