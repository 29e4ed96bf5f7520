# Shows this scenario with simulated agents. Run ./setup.sh and `docker compose up`, then open
#
#   http://127.0.0.1:8080   the page and the API; log in as admin, with the password in logins/admin.token
#   http://127.0.0.1:8025   the mails
#
# If a port is in use, set API_PORT, MAIL_PORT, KAFKA_PORT or REGISTRY_PORT. `docker compose down -v` removes everything.
name: my-scenario

x-clients: &clients
  KAFKA_BOOTSTRAP: kafka:19092
  SCHEMA_REGISTRY_URL: http://registry:8080/apis/ccompat/v7
  # Docker can give its own proxy to the containers.
  NO_PROXY: registry

services:
  state-service:
    build: { context: ., args: { PROFILE: first-look } }
    pull_policy: build
    attach: false
    environment:
      <<: *clients
      ACCESS_FILE: /run/secrets/access.toml
      PARTITIONS: "1"
      INCIDENT_ENDS_AFTER: 10s
      NOTIFIER_URL: http://notifier:8090
      PAGE_LINKS: Mails=http://127.0.0.1:${MAIL_PORT:-8025}
    secrets: [access.toml, instances.token]
    ports: ["127.0.0.1:${API_PORT:-8080}:8080"]
    depends_on:
      kafka: { condition: service_healthy }
      registry: { condition: service_healthy }

  # Five agents watch six objects. One of these has trouble for 30 seconds of each minute.
  agent-sim:
    extends: { file: .shared-state/compose.yaml, service: agent-sim }
    command: [agent-sim, simulate, --application-id=my-scenario, --agents=5, --objects=6, --rate=10]

  notifier:
    extends: { file: .shared-state/compose.yaml, service: notifier }
    environment:
      ACCESS_FILE: /run/secrets/access.toml
      APPLICATION_ID: my-scenario
    secrets: [access.toml, instances.token]

  kafka:
    extends: { file: .shared-state/compose.yaml, service: kafka }

  registry:
    extends: { file: .shared-state/compose.yaml, service: registry }

  mail:
    extends: { file: .shared-state/compose.yaml, service: mail }

# setup.sh writes these files.
secrets:
  access.toml: { file: logins/access.toml }
  instances.token: { file: logins/instances.token }

volumes:
  kafka:
