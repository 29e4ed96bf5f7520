#!/usr/bin/env bash
# Simulates three sensors on the Kafka at KAFKA_BOOTSTRAP. It creates their topics, and writes each sample with the current time.
# Then it repeats the first two samples of each sensor, which are harmless, until it is stopped.
#
#   simulate.sh [--once]    with --once, it exits after the samples. TOPIC_PREFIX is put before the topics' names
set -euo pipefail
cd "$(dirname "$0")"
: "${KAFKA_BOOTSTRAP:?set it, or run this in the shell of make servers}"
once=${1:-}
if [ -n "$once" ] && [ "$once" != --once ]; then echo "usage: simulate.sh [--once]" >&2 && exit 2; fi

# Kafka's own tools are in its image. Elsewhere, take those that `make servers` has downloaded.
java=java class_path='/opt/kafka/libs/*'
if [ -f ../../scripts/fetch.sh ]; then eval "$(../../scripts/fetch.sh servers)"; fi

kafka_tool() { # arguments: the class, the sensor, and further flags
  "$java" -Xmx64m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp "$class_path" "org.apache.kafka.tools.$1" \
    --bootstrap-server "$KAFKA_BOOTSTRAP" --topic "${TOPIC_PREFIX:-}$2" "${@:3}"
}

with_current_time() { sed -E "s/[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9:]{8}/$(date -u +%Y-%m-%dT%H:%M:%S)/g"; }

records_of() { # argument: the sensor
  with_current_time <"samples/$1.json"
  while [ -z "$once" ]; do
    sleep 2
    head -n 2 "samples/$1.json" | with_current_time
  done
}

sensors=(suricata falco wazuh) producers=()
for sensor in "${sensors[@]}"; do kafka_tool TopicCommand "$sensor" --create --if-not-exists --partitions 1; done

# A producer exits when its input ends.
trap 'jobs -p | xargs kill 2>/dev/null || true' EXIT
for sensor in "${sensors[@]}"; do
  records_of "$sensor" | kafka_tool ConsoleProducer "$sensor" --sync &
  producers+=($!)
done
for producer in "${producers[@]}"; do wait "$producer"; done
