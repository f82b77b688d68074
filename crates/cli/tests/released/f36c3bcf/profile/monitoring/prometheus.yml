rule_files: [alerts.yml]
scrape_configs:
  - job_name: larder
    scheme: https
    tls_config: { ca_file: ca.crt }
    basic_auth: { username: monitor, password_file: password }
    static_configs:
      - targets: ["127.0.0.2:8080"]
