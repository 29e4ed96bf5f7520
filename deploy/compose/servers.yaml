# Kafka and the schema registry on one machine. The demo and the installation both extend these services.
services:
  kafka:
    image: apache/kafka:4.3.1
    environment:
      KAFKA_NODE_ID: "1"
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@kafka:9093
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_LISTENERS: INTERNAL://:19092,CONTROLLER://:9093
      KAFKA_ADVERTISED_LISTENERS: INTERNAL://kafka:19092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_INTER_BROKER_LISTENER_NAME: INTERNAL
      KAFKA_LOG_DIRS: /var/lib/kafka/data
      # There is only one broker.
      KAFKA_DEFAULT_REPLICATION_FACTOR: "1"
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: "1"
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: "1"
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: "1"
      KAFKA_SHARE_COORDINATOR_STATE_TOPIC_REPLICATION_FACTOR: "1"
      KAFKA_SHARE_COORDINATOR_STATE_TOPIC_MIN_ISR: "1"
      KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: "0"
      KAFKA_AUTO_CREATE_TOPICS_ENABLE: "false"
      KAFKA_HEAP_OPTS: -Xms128m -Xmx512m
      # Enough to compact a million keys of a partition in one pass. The default takes 128 MiB of the heap.
      KAFKA_LOG_CLEANER_DEDUPE_BUFFER_SIZE: "33554432"
      MALLOC_ARENA_MAX: "2"
    healthcheck:
      test: [CMD, bash, -c, "</dev/tcp/localhost/19092"]
      interval: 2s
      timeout: 2s
      start_period: 5m
      retries: 5
    stop_grace_period: 30s
    restart: unless-stopped

  registry:
    image: apicurio/apicurio-registry:3.3.3
    environment:
      # Schemas are kept in Kafka: they are needed as long as the messages are.
      APICURIO_STORAGE_KIND: kafkasql
      APICURIO_KAFKASQL_BOOTSTRAP_SERVERS: kafka:19092
      # The programs cache the schemas, so the registry is nearly idle, and needs no optimising compiler.
      JAVA_TOOL_OPTIONS: -Xms32m -Xmx256m -XX:TieredStopAtLevel=1
      MALLOC_ARENA_MAX: "2"
    healthcheck:
      # If Kafka is missing while Apicurio starts, it may keep running without its schemas, and answer as an empty registry.
      # Docker ignores `depends_on` after a reboot, and restarts no unhealthy container. So this check stops a registry that
      # listens and has not become ready within a minute. Docker empties /dev/shm at each start.
      test:
        - CMD
        - /bin/bash
        - -c
        - |
          cd /dev/shm || exit 1
          if [ -e ready ] || bash /http-ok 9000 /health/ready; then
            touch ready
            exec bash /http-ok 8080 /apis/ccompat/v7/subjects
          fi
          : </dev/tcp/127.0.0.1/9000 || exit 1
          read -r uptime _ </proc/uptime
          [ -s listening ] || echo "$${uptime%.*}" >listening
          if (($${uptime%.*} - $$(<listening) > 60)); then kill 1; fi
          exit 1
      interval: 2s
      timeout: 3s
      start_period: 5m
      retries: 5
    volumes: ["../../scripts/http-ok.sh:/http-ok:ro"]
    restart: unless-stopped
