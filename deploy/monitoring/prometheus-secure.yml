# As prometheus.yml, for a cluster with its own certificates and tokens. The files are those of `holdfast certificates`.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: holdfast
    scheme: https
    authorization:
      credentials_file: /etc/holdfast/tls/look.token
    tls_config:
      ca_file: /etc/holdfast/tls/rest-ca.pem
      # Every generated certificate has this name, whatever the coordinator's address is.
      server_name: localhost
    static_configs:
      - targets: ["127.0.0.1:8081", "127.0.0.1:8082", "127.0.0.1:8083"]
