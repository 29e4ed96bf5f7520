# Kafka and the schema registry on one machine. The demo and the installation both extend these services.
services:
  kafka:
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
      # By default, the controller writes and syncs an empty record twice a second.
      KAFKA_METADATA_MAX_IDLE_INTERVAL_MS: "60000"
      # Kafka deletes and compacts only closed segments, so smaller and fewer ones bound the disk. Existing topics keep their partitions.
      KAFKA_LOG_SEGMENT_BYTES: "134217728"
      KAFKA_OFFSETS_TOPIC_NUM_PARTITIONS: "1"
      KAFKA_TRANSACTION_STATE_LOG_NUM_PARTITIONS: "1"
      # Without replicas, the high watermark is the end of the log. By default, it is synced to a file every 5 s.
      KAFKA_REPLICA_HIGH_WATERMARK_CHECKPOINT_INTERVAL_MS: "600000"
      # The heap starts small, and shrinks again after a burst.
      KAFKA_HEAP_OPTS: -Xms32m -Xmx512m -Xmn16m -XX:MinHeapFreeRatio=10 -XX:MaxHeapFreeRatio=30
      KAFKA_JVM_PERFORMANCE_OPTS: -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -XX:-UsePerfData
      # Enough to compact a million keys of a partition in one pass. The default takes 128 MiB of the heap.
      KAFKA_LOG_CLEANER_DEDUPE_BUFFER_SIZE: "33554432"
      MALLOC_ARENA_MAX: "2"
    stop_grace_period: 30s
    restart: unless-stopped

  registry:
    environment:
      # Schemas are kept in Kafka: they are needed as long as the messages are.
      APICURIO_STORAGE_KIND: kafkasql
      APICURIO_KAFKASQL_BOOTSTRAP_SERVERS: kafka:19092
      # Leave its consumer's auto commit on. Without a committed offset, a registry that rejoins its consumer group applies its
      # topic again, and then assigns ids that change at its next start.
      # The programs cache the schemas, so the registry is nearly idle, and needs no optimising compiler.
      JAVA_TOOL_OPTIONS: -Xms16m -Xmx256m -Xmn8m -XX:MinHeapFreeRatio=10 -XX:MaxHeapFreeRatio=30 -XX:TrimNativeHeapInterval=30000 -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -XX:-UsePerfData
      MALLOC_ARENA_MAX: "2"
    restart: unless-stopped
