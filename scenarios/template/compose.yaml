# Adds this scenario to the installation of ../../compose.yaml:
#
#   docker compose -f compose.yaml -f scenarios/template/compose.yaml up --build --wait
#
# Docker chooses the port of its API. This shows it:
#
#   docker ps --filter name=my-scenario
services:
  my-scenario:
    build: { context: ., target: scenarios, args: { SCENARIOS: my-scenario } }
    command: [my-scenario, --forget-after=30d]
    environment:
      # Like the rest of the demo, it needs no login.
      ACCESS_FILE: /usr/share/shared-state/demo-access.toml
      KAFKA_BOOTSTRAP: kafka:19092
      SCHEMA_REGISTRY_URL: http://registry:8080/apis/ccompat/v7
    ports: ["127.0.0.1::8080"]
    depends_on:
      kafka: { condition: service_healthy }
      registry: { condition: service_healthy }
    restart: unless-stopped

  my-scenario-agents:
    image: shared-state/agent-sim
    pull_policy: never
    command: [agent-sim, simulate, --application-id=my-scenario, --agents=5, --objects=20, --rate=20]
    environment:
      KAFKA_BOOTSTRAP: kafka:19092
      SCHEMA_REGISTRY_URL: http://registry:8080/apis/ccompat/v7
    depends_on:
      my-scenario: { condition: service_healthy }
    restart: unless-stopped
