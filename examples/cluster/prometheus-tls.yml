global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: kvstore
    scheme: https
    tls_config:
      ca_file: /etc/prometheus/ca.pem
    authorization:
      credentials_file: /etc/prometheus/metrics-token
    static_configs:
      - targets: ["n1:8000", "n2:8000", "n3:8000"]
