# Sample Prometheus configuration for Baton. See docs/how-to/monitoring.md.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # One job per cluster, with a name that starts with "baton". List the metrics-listen address of every node.
  - job_name: baton
    static_configs:
      - targets: ["10.0.0.11:7441", "10.0.0.12:7441", "10.0.0.13:7441"]
