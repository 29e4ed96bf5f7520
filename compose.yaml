# The demo. For an installation to keep, see deploy/compose. Run `docker compose up --build --wait`, then
#
#   http://127.0.0.1:8080   the page and the API, answered by any instance of the state service
#   http://127.0.0.1:8025   the mails
#   127.0.0.1:9092          Kafka
#   http://127.0.0.1:8070   the schema registry
#
# If a port is taken, set its variable, which stands beside it below: `API_PORT=9080 docker compose up --build --wait`.
#
# A simulated attack begins every minute, so the first mails come within one. More instances:
# `docker compose up -d --scale state-service=3`; each has a port of its own as well, which
# `docker compose port --index 1 state-service 8080` tells.
#
# `docker compose --profile scenarios up --build --wait` also runs the other scenarios, each with its agents:
#
#   http://127.0.0.1:8180   link-health
#   http://127.0.0.1:8181   threat-level
#   http://127.0.0.1:8182   agent-monitor, which watches the agents of site-attack; it has no page, but /v1/objects
#   http://127.0.0.1:8184   domain-attacks, which groups the states of site-attack by domain; also without a page
#
# `docker compose --profile site-down up --build --wait` adds site-down with a notifier, for your own monitors:
#
#   http://127.0.0.1:8183   site-down
#
# To stop everything: `docker compose --profile '*' down`, and with `-v` the data is gone too.
name: shared-state

x-clients: &clients
  KAFKA_BOOTSTRAP: kafka:19092
  SCHEMA_REGISTRY_URL: http://registry:8080/apis/ccompat/v7
  # Docker can give its own proxy to the containers.
  NO_PROXY: registry

x-servers-first: &servers-first
  kafka: { condition: service_healthy }
  registry: { condition: service_healthy }

services:
  state-service:
    build: { context: ., target: state-service }
    image: shared-state/state-service
    environment:
      <<: *clients
      PARTITIONS: "8"
      # The pauses of the demo are short.
      INCIDENT_ENDS_AFTER: 10s
      NOTIFIER_URL: http://notifier:8090
    # Instances share the volume; each claims a folder of its own in it.
    volumes: ["state:/var/lib/shared-state"]
    # Which of these an instance gets changes with every start.
    ports: ["127.0.0.1:${INSTANCE_PORTS:-8081-8089}:8080"]
    depends_on: *servers-first
    deploy: { replicas: 2 }
    stop_grace_period: 30s
    restart: unless-stopped

  # One address for all instances, however many there are.
  api:
    build: { context: ., target: api }
    image: shared-state/api
    environment: { API_PORT: "${API_PORT:-8080}" }
    ports: ["127.0.0.1:${API_PORT:-8080}:8080"]
    depends_on:
      state-service: { condition: service_healthy }
    restart: unless-stopped

  notifier:
    build: { context: ., target: notifier }
    image: shared-state/notifier
    environment:
      <<: *clients
      NOTIFIER_TO: On call <on-call@example.com>
      NOTIFIER_FROM: shared-state@example.com
      SMTP_URL: smtp://mail:1025
      NOTIFIER_API_URL: http://127.0.0.1:${API_PORT:-8080}
      NOTIFIER_SERVICE_URL: http://state-service:8080
      # The attacks of the demo are short.
      NOTIFIER_GROUP_WAIT: 3s
      NOTIFIER_GROUP_INTERVAL: 10s
    depends_on:
      <<: *servers-first
      mail: { condition: service_healthy }
      state-service: { condition: service_healthy }
    stop_grace_period: 30s
    restart: unless-stopped

  agent-sim:
    build: { context: ., target: agent-sim }
    image: shared-state/agent-sim
    # Every site is reported on by every agent about every 5 seconds; for 30 seconds of each minute, two are attacked.
    command: [agent-sim, simulate, --agents=5, --objects=20, --rate=20, --attacked=2, --wave=30s, --pause=30s]
    environment: *clients
    depends_on:
      <<: *servers-first
      state-service: { condition: service_healthy }
    restart: unless-stopped

  link-health: &scenario
    profiles: [scenarios]
    build: { context: ., target: scenarios }
    # Each has a name of its own, because Docker builds them at the same time.
    image: shared-state/link-health
    command: [link-health]
    environment: *clients
    ports: ["127.0.0.1:${LINK_HEALTH_PORT:-8180}:8080"]
    depends_on: *servers-first
    stop_grace_period: 30s
    restart: unless-stopped

  threat-level:
    <<: *scenario
    image: shared-state/threat-level
    command: [threat-level]
    ports: ["127.0.0.1:${THREAT_LEVEL_PORT:-8181}:8080"]

  agent-monitor:
    <<: *scenario
    image: shared-state/agent-monitor
    command: [agent-monitor, --source-topic=site-attack.reports]
    ports: ["127.0.0.1:${AGENT_MONITOR_PORT:-8182}:8080"]

  domain-attacks:
    <<: *scenario
    image: shared-state/domain-attacks
    command: [domain-attacks, --source-topic=site-attack.states]
    ports: ["127.0.0.1:${DOMAIN_ATTACKS_PORT:-8184}:8080"]

  link-health-agents: &scenario-agents
    profiles: [scenarios]
    image: shared-state/agent-sim
    command: [agent-sim, simulate, --application-id=link-health, --agents=5, --objects=20, --rate=20]
    environment: *clients
    depends_on:
      link-health: { condition: service_healthy }
    restart: unless-stopped

  threat-level-agents:
    <<: *scenario-agents
    command: [agent-sim, simulate, --application-id=threat-level, --agents=5, --objects=20, --rate=20]
    depends_on:
      threat-level: { condition: service_healthy }

  site-down:
    profiles: [scenarios, site-down]
    image: shared-state/state-service
    # For rules of your own, mount their file, and name it here.
    command: [state-service, --scenario=site-down]
    environment: *clients
    ports: ["127.0.0.1:${SITE_DOWN_PORT:-8183}:8080"]
    depends_on:
      state-service: { condition: service_healthy }
    stop_grace_period: 30s
    restart: unless-stopped

  site-down-notifier:
    profiles: [scenarios, site-down]
    image: shared-state/notifier
    environment:
      <<: *clients
      APPLICATION_ID: site-down
      NOTIFIER_TO: ops@example.com
      NOTIFIER_FROM: shared-state@example.com
      SMTP_URL: smtp://mail:1025
      NOTIFIER_API_URL: http://127.0.0.1:${SITE_DOWN_PORT:-8183}
      NOTIFIER_SERVICE_URL: http://site-down:8080
    depends_on:
      mail: { condition: service_healthy }
      site-down: { condition: service_healthy }
    stop_grace_period: 30s
    restart: unless-stopped

  kafka:
    extends: { file: deploy/compose/servers.yaml, service: kafka }
    build: { context: ., target: kafka }
    image: shared-state/kafka
    environment:
      # Services ask for kafka:19092, programs on this machine for localhost:9092.
      KAFKA_LISTENERS: INTERNAL://:19092,EXTERNAL://:9092,CONTROLLER://:9093
      KAFKA_ADVERTISED_LISTENERS: INTERNAL://kafka:19092,EXTERNAL://localhost:${KAFKA_PORT:-9092}
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: INTERNAL:PLAINTEXT,EXTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT
    volumes: ["kafka:/var/lib/kafka/data"]
    ports: ["127.0.0.1:${KAFKA_PORT:-9092}:9092"]

  registry:
    extends: { file: deploy/compose/servers.yaml, service: registry }
    build: { context: ., target: registry }
    image: shared-state/registry
    ports: ["127.0.0.1:${REGISTRY_PORT:-8070}:8080"]
    depends_on:
      kafka: { condition: service_healthy }

  mail:
    image: axllent/mailpit:v1.31
    ports: ["127.0.0.1:${MAIL_PORT:-8025}:8025"]
    healthcheck:
      test: [CMD, /mailpit, readyz]
      interval: 2s
      timeout: 3s
      start_period: 30s
      retries: 5
    restart: unless-stopped

volumes:
  kafka:
  state:
