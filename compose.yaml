# The demo, which needs no login. For an installation to keep, see deploy/compose. Run `docker compose up`, then open
#
#   http://127.0.0.1:8080   site-attack: the page and the API, answered by any instance of the state service
#   http://127.0.0.1:8183   site-down, which waits for your own reports
#   http://127.0.0.1:8025   the mails
#   127.0.0.1:9092          Kafka
#   http://127.0.0.1:8070   the schema registry
#
# If a port is in use, set its variable, which stands beside it below: `API_PORT=9080 docker compose up`.
# With IMAGE_REPOSITORY, nothing is compiled: see "Published images" in docs/operate/deploy.md.
#
# The output has a line for each attack and each mail. For the log of a server, run `docker compose logs kafka`, or name
# `registry` or `state-service`. More instances: `docker compose up -d --scale state-service=3`; Docker gives each a port of
# its own as well, which `docker compose port --index 1 state-service 8080` tells.
#
# `docker compose --profile scenarios up` also runs the other scenarios, each with its agents:
#
#   http://127.0.0.1:8180   link-health
#   http://127.0.0.1:8181   threat-level
#   http://127.0.0.1:8182   agent-monitor, which watches the agents of site-attack; it has no page, but /v1/objects
#   http://127.0.0.1:8184   domain-attacks, which groups the states of site-attack by domain; also without a page
#
# Ctrl-C stops the demo. `docker compose --profile '*' down` removes it, and with `-v` the data is gone too.
name: shared-state

x-clients: &clients
  ACCESS_FILE: /usr/share/shared-state/demo-access.toml
  KAFKA_BOOTSTRAP: kafka:19092
  SCHEMA_REGISTRY_URL: http://registry:8080/apis/ccompat/v7
  # Docker can give its own proxy to the containers.
  NO_PROXY: registry

x-links: &links
  PAGE_LINKS: "site-attack=http://127.0.0.1:${API_PORT:-8080},\
    site-down=http://127.0.0.1:${SITE_DOWN_PORT:-8183},\
    Mails=http://127.0.0.1:${MAIL_PORT:-8025}"

x-mails: &mails
  NOTIFIER_FROM: shared-state@example.com
  SMTP_URL: smtp://mail:1025
  # Warnings, and a line for each mail.
  LOG: warn,notifier::delivery::senders=info

x-build: &build
  context: .
  dockerfile: ${IMAGE_REPOSITORY:+deploy/images/published.}Dockerfile
  args: { IMAGE_REPOSITORY: "${IMAGE_REPOSITORY:-}" }

# No registry has these names. One service builds each image, and others use it.
x-builds-image: &builds-image
  pull_policy: build
x-uses-image: &uses-image
  pull_policy: never

x-servers-first: &servers-first
  kafka: { condition: service_healthy }
  registry: { condition: service_healthy }

services:
  state-service:
    <<: *builds-image
    build: { <<: *build, target: state-service }
    image: shared-state/state-service
    attach: false
    environment:
      <<: [*clients, *links]
      PARTITIONS: "8"
      # The pauses of the demo are short.
      INCIDENT_ENDS_AFTER: 10s
      NOTIFIER_URL: http://notifier:8090
    # Instances share the volume; each claims a folder of its own in it.
    volumes: ["state:/var/lib/shared-state"]
    # Docker chooses a free port, unless the variable has a range such as 8081-8089.
    ports: ["127.0.0.1:${INSTANCE_PORTS:-}:8080"]
    depends_on: *servers-first
    healthcheck: { interval: 2s }
    deploy: { replicas: 2 }
    stop_grace_period: 30s
    restart: unless-stopped

  # One address for all instances, however many there are. It also prints the addresses and the attacks.
  api:
    <<: *builds-image
    build: { <<: *build, target: api }
    image: shared-state/api
    init: true
    environment:
      API_PORT: ${API_PORT:-8080}
      MAIL_PORT: ${MAIL_PORT:-8025}
    ports: ["127.0.0.1:${API_PORT:-8080}:8080"]
    depends_on:
      state-service: { condition: service_healthy }
    restart: unless-stopped

  notifier:
    <<: *builds-image
    build: { <<: *build, target: notifier }
    image: shared-state/notifier
    environment:
      <<: [*clients, *mails]
      NOTIFIER_TO: On call <on-call@example.com>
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

  # Five agents watch six sites.
  agent-sim:
    <<: *builds-image
    build: { <<: *build, target: agent-sim }
    image: shared-state/agent-sim
    attach: false
    command:
      - sh
      - -c
      - |
        # For 45 seconds of each minute, one agent reports an attack on the blog that does not exist.
        blog="agent-sim simulate --agents=5 --rate=2 --object=blog.example.com --attacked=0"
        while $$blog --duration=45s --alarming=1 && $$blog --duration=15s || sleep 5; do :; done &
        # The shop is attacked at once. Then one of these sites is attacked for 30 seconds of each minute.
        exec agent-sim simulate --agents=5 --rate=10 --attack=shop.example.com@3s..30s --ramp-up=2s \
          --object=shop.example.com --object=docs.example.com --object=login.example.com \
          --object=news.example.com --object=pay.example.com
    environment: *clients
    depends_on:
      <<: *servers-first
      state-service: { condition: service_healthy }
    restart: unless-stopped

  link-health: &scenario
    <<: *builds-image
    profiles: [scenarios]
    attach: false
    build: { <<: *build, target: scenarios }
    # Each has a name of its own, because Docker builds them at the same time.
    image: shared-state/link-health
    command: [link-health]
    environment:
      <<: *clients
      PAGE_LINKS: "site-attack=http://127.0.0.1:${API_PORT:-8080},\
        site-down=http://127.0.0.1:${SITE_DOWN_PORT:-8183},\
        link-health=http://127.0.0.1:${LINK_HEALTH_PORT:-8180},\
        threat-level=http://127.0.0.1:${THREAT_LEVEL_PORT:-8181},\
        Mails=http://127.0.0.1:${MAIL_PORT:-8025}"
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
    <<: *uses-image
    profiles: [scenarios]
    attach: false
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
    <<: *uses-image
    image: shared-state/state-service
    attach: false
    # For rules of your own, mount their file, and name it here.
    command: [state-service, --scenario=site-down]
    environment:
      <<: [*clients, *links]
    ports: ["127.0.0.1:${SITE_DOWN_PORT:-8183}:8080"]
    depends_on:
      state-service: { condition: service_healthy }
    stop_grace_period: 30s
    restart: unless-stopped

  site-down-notifier:
    <<: *uses-image
    image: shared-state/notifier
    environment:
      <<: [*clients, *mails]
      APPLICATION_ID: site-down
      NOTIFIER_TO: ops@example.com
      NOTIFIER_API_URL: http://127.0.0.1:${SITE_DOWN_PORT:-8183}
      NOTIFIER_SERVICE_URL: http://site-down:8080
    depends_on:
      mail: { condition: service_healthy }
      site-down: { condition: service_healthy }
    stop_grace_period: 30s
    restart: unless-stopped

  kafka:
    <<: *builds-image
    extends: { file: deploy/compose/servers.yaml, service: kafka }
    build: { <<: *build, target: kafka }
    image: shared-state/kafka
    attach: false
    environment:
      # Services ask for kafka:19092, programs on this machine for localhost:9092.
      KAFKA_LISTENERS: INTERNAL://:19092,EXTERNAL://:9092,CONTROLLER://:9093
      KAFKA_ADVERTISED_LISTENERS: INTERNAL://kafka:19092,EXTERNAL://localhost:${KAFKA_PORT:-9092}
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: INTERNAL:PLAINTEXT,EXTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT
    volumes: ["kafka:/var/lib/kafka/data"]
    ports: ["127.0.0.1:${KAFKA_PORT:-9092}:9092"]
    healthcheck: { interval: 2s }

  registry:
    <<: *builds-image
    extends: { file: deploy/compose/servers.yaml, service: registry }
    build: { <<: *build, target: registry }
    image: shared-state/registry
    attach: false
    environment:
      # Its start waits three times for an empty poll, by default for 5 s each.
      APICURIO_KAFKASQL_CONSUMER_POLL_TIMEOUT: "1000"
    ports: ["127.0.0.1:${REGISTRY_PORT:-8070}:8080"]
    depends_on:
      kafka: { condition: service_healthy }

  mail:
    image: axllent/mailpit:v1.31
    attach: false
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
