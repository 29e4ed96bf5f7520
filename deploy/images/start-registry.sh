#!/bin/bash
# Starts Apicurio when Kafka listens, because Docker ignores `depends_on` after a reboot. Without Kafka at its start, Apicurio may
# keep running without its schemas, and answer as an empty registry.
set -u
registry=(/opt/java/bin/java -Dquarkus.http.host=0.0.0.0 -jar /opt/registry/quarkus-run.jar)
# Beside a team's own Kafka, the schemas are in a file.
if [ "${APICURIO_STORAGE_KIND:-}" = sql ]; then exec "${registry[@]}"; fi

kafka=${APICURIO_KAFKASQL_BOOTSTRAP_SERVERS:?}
kafka_listens() { (: <"/dev/tcp/${kafka/://}") 2>/dev/null; }

kafka_listens || echo "waiting for Kafka at $kafka" >&2
until kafka_listens; do sleep 1; done

# If Kafka goes away during the start, the container ends, and Docker runs this script again.
until http-ok 9000 /health/ready 2>/dev/null; do
  kafka_listens || { echo "Kafka has stopped, starting again" >&2 && kill -KILL $$; }
  sleep 1
done &
exec "${registry[@]}"
