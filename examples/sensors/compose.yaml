# Adds this example to the demo, with simulated sensors. In the root of the clone, run
#
#   docker compose -f compose.yaml -f examples/sensors/compose.yaml up
#
# The page is at http://127.0.0.1:8185, and the mails are at http://127.0.0.1:8025.
x-clients: &clients
  # Like the rest of the demo, it needs no login.
  ACCESS_FILE: /usr/share/shared-state/demo-access.toml
  KAFKA_BOOTSTRAP: kafka:19092
  SCHEMA_REGISTRY_URL: http://registry:8080/apis/ccompat/v7
  NO_PROXY: registry

x-links: &links
  PAGE_LINKS: "site-attack=http://127.0.0.1:${API_PORT:-8080},\
    site-down=http://127.0.0.1:${SITE_DOWN_PORT:-8183},\
    hosts=http://127.0.0.1:${HOSTS_PORT:-8185},\
    Mails=http://127.0.0.1:${MAIL_PORT:-8025}"

x-example: &example
  # The demo builds the images.
  pull_policy: never
  volumes: ["./examples/sensors:/sensors:ro,z"]
  working_dir: /sensors
  restart: unless-stopped

services:
  state-service:
    environment: *links

  hosts:
    <<: *example
    image: shared-state/state-service
    attach: false
    environment:
      <<: [*clients, *links]
      SCENARIO: hosts.toml
      SOURCE_TOPIC: suricata=suricata.toml,falco=falco.toml,wazuh=wazuh.toml
      EXPECT_AGENT: suricata=5m,falco=5m,wazuh=5m
      NOTIFIER_URL: http://hosts-notifier:8090
    ports: ["127.0.0.1:${HOSTS_PORT:-8185}:8080"]
    depends_on:
      state-service: { condition: service_healthy }
    stop_grace_period: 30s

  hosts-notifier:
    <<: *example
    image: shared-state/notifier
    environment:
      <<: *clients
      APPLICATION_ID: hosts
      NOTIFIER_ROUTES: routes.toml
      NOTIFIER_FROM: shared-state@example.com
      NOTIFIER_API_URL: http://127.0.0.1:${HOSTS_PORT:-8185}
      NOTIFIER_SERVICE_URL: http://hosts:8080
      SMTP_URL: smtp://mail:1025
      LOG: warn,notifier::delivery::senders=info
    depends_on:
      mail: { condition: service_healthy }
      hosts: { condition: service_healthy }
    stop_grace_period: 30s

  sensors:
    <<: *example
    image: shared-state/kafka
    attach: false
    init: true
    command: [bash, simulate.sh]
    environment: { KAFKA_BOOTSTRAP: "kafka:19092" }
    # The image's check is that of a broker.
    healthcheck: { test: [CMD, "true"] }
    depends_on:
      kafka: { condition: service_healthy }
