#!/bin/bash
# Runs Kafka only while its disk has room. After a crash, Kafka checks its logs. It takes a write error during that check for
# corruption, and empties the log.
set -u
folder=${KAFKA_LOG_DIRS:?} min_mib=256 kafka='' is_stopping=''

has_room() {
  # A disk can also run out of inodes.
  [ "$(df -Pm "$folder" | awk 'END { print $4 }')" -ge $min_mib ] && touch "$folder/.room" && rm "$folder/.room"
}
wait_for_room() {
  has_room || echo "Kafka waits until its disk has $min_mib MiB free; it then starts by itself" >&2
  until has_room || [ -n "$is_stopping" ]; do sleep 2; done
}
trap 'is_stopping=1; [ -z "$kafka" ] || kill "$kafka"' TERM INT

wait_for_room
if [ -n "$is_stopping" ]; then exit; fi
/etc/kafka/docker/run &
kafka=$!
wait $kafka
status=$?
# A signal ends the first wait before Kafka has stopped.
wait
kafka=''
# On a full disk, Docker may fail to start the container again, and would not retry.
wait_for_room
exit $status
