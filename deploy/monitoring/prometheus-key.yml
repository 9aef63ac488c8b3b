# As prometheus.yml, for a cluster with a cluster key. Copy its files read-only.token and ca.pem to where Prometheus reads them.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: holdfast
    scheme: https
    authorization:
      credentials_file: /etc/prometheus/holdfast/read-only.token
    tls_config:
      ca_file: /etc/prometheus/holdfast/ca.pem
      # Every coordinator's certificate has this name, whatever its address is.
      server_name: localhost
    static_configs:
      - targets: ["127.0.0.1:8081", "127.0.0.1:8082", "127.0.0.1:8083"]
