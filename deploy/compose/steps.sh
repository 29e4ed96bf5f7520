#!/usr/bin/env bash
# The steps that deploy/installer/src/steps.rs plans and describes. The first argument of each is the service. up.sh sources this
# file, so it must work with the bash 3.2 of macOS.

list_containers() { docker ps --all --no-trunc --filter "label=com.docker.compose.project=${project:?}" "$@"; }
containers_of() { # arguments: the service, and further flags of `docker ps`
  list_containers --quiet --filter "label=com.docker.compose.service=$1" --filter label=com.docker.compose.oneoff=False "${@:2}"
}

# The services whose objects are silenced for planned work.
silenced=''

# After a failure, the operator must know whether the installation still alerts.
warn_of_missing_alarms() { # argument: the steps that are not done
  local service
  for service in $silenced; do step_end_work "$service"; done
  if [ -z "$(containers_of notifier --filter status=running)" ]; then
    say "WARNING: no notifier is running, so no alarm is sent until ./up.sh succeeds"
  elif [[ $1 == *'add notifier '* ]]; then
    say "WARNING: the notifier still has its previous settings, so new scenarios and recipients get no alarms until ./up.sh succeeds"
  fi
}

# Docker runs a health check rarely, so its last result may be outdated. This runs the check until it passes.
await() { # arguments: the container, and the time limit in seconds
  local deadline=$((SECONDS + $2)) check running
  check=$(docker inspect --format '{{index .Config.Healthcheck.Test 1}}' "$1")
  running=$(docker inspect --format 'running {{.RestartCount}}' "$1")
  until docker exec "$1" timeout 5 sh -c "$check" >/dev/null 2>&1; do
    [ "$(docker inspect --format '{{.State.Status}} {{.RestartCount}}' "$1")" = "$running" ] && [ $SECONDS -lt $deadline ] || return 1
    sleep 1
  done
}
await_start() { await "$1" 300 || { docker logs --tail 10 "$1" >&2; return 1; }; }

step_revive() {
  # It may only be starting, or recovering from an outage of Kafka.
  await "$2" 60 || { say "starting $1 again" && docker restart "$2" >/dev/null && await_start "$2"; }
}

step_remove() { docker stop "$2" >/dev/null && docker rm --volumes "$2" >/dev/null; }

step_add() {
  local before id status=0
  before=$(containers_of "$1")
  docker compose up --detach --no-deps --no-recreate --scale "$1=$3" "$1" || status=1
  id=$(containers_of "$1" | grep -vxF "${before:-none}") || return 1
  if [ $status = 0 ] && await_start "$id"; then echo "$id $2" >>.applied && return; fi
  if [ -n "$before" ]; then step_remove "$1" "$id"; fi
  return 1
}

step_recreate() {
  docker compose up --detach --no-deps --force-recreate "$1" && echo "$(containers_of "$1") $2" >>.applied && step_check "$1"
}

step_reload() { docker compose exec -T "$1" nginx -s reload; }

step_check_backup() {
  docker compose run --rm -T --no-deps "$1" \
    sh -c "cat >/tmp/backup.jsonl && exec state-service import /tmp/backup.jsonl --check" <"${backup:?}" ||
    die "the backup cannot be restored; nothing was stopped"
}

step_restore() {
  docker compose stop "$1" || return 1
  # The container's user may not be allowed to read the backup, so it gets a copy.
  docker compose run --rm -T --no-deps "$1" \
    sh -c "cat >/tmp/backup.jsonl && exec state-service import /tmp/backup.jsonl --replace ${skip_reports:-}" <"${backup:?}" && return
  for id in $(containers_of "$1"); do docker start "$id" >/dev/null; done
  say "the backup is not restored: remove the cause, and run this again"
  exit 1
}

step_check() {
  local id
  for id in $(containers_of "$1"); do await_start "$id" || return 1; done
}

# Kafka syncs each record, but the instances' heartbeats are of no use after a power cut. Only a topic can have this exception,
# and the services create their topics, so it is set afterwards.
stop_syncing_heartbeats() {
  # shellcheck disable=SC2016 # the container's shell expands it
  docker compose exec -T kafka bash -ec '
    cd "$KAFKA_LOG_DIRS"
    for folder in *.instances-0; do
      /opt/kafka/bin/kafka-configs.sh --bootstrap-server kafka:19092 --entity-type topics --entity-name "${folder%-0}" \
        --alter --add-config flush.messages=9223372036854775807
    done' </dev/null >/dev/null || say "cannot configure the topics of the heartbeats; everything works, but Kafka writes more to disk"
}

# Runs in an instance, whose image has no curl. Prints the status of the answer.
request_silence() { # arguments: the method, and the body
  exec 3<>"/dev/tcp/127.0.0.1/${LISTEN##*:}"
  printf '%s\r\n' "$1 /v1/silences/up.sh?wait=10s HTTP/1.1" "Host: localhost" "Connection: close" "Content-Type: application/json" \
    "Authorization: Bearer $(</etc/shared-state/instances.token)" "Content-Length: ${#2}" "" >&3
  printf '%s' "$2" >&3
  head -n 1 <&3 | cut -d ' ' -f 2
}

change_silence() { # arguments: the service, the method, and the body. Prints the status
  local id
  id=$(containers_of "$1" --filter status=running | sed -n 1p)
  docker exec "$id" timeout 20 bash -c "$(declare -f request_silence)"'; request_silence "$@"' - "$2" "$3" 2>/dev/null || true
}

step_begin_work() {
  # Even a request that fails may have set the silence.
  silenced="$silenced $1"
  case $(change_silence "$1" PUT '{"objects": ["*"], "expires_in": "15m", "operator": "up.sh", "note": "planned work"}') in
    # The notifier asks the service every 2 s.
    2??) say "$1: alarms wait until it is ready again" && sleep 5 ;;
    *) say "$1 does not accept a silence, so the notifier may report this work as an outage" ;;
  esac
}

step_end_work() {
  local service others=''
  for service in $silenced; do [ "$service" = "$1" ] || others="$others $service"; done
  silenced=$others
  case $(change_silence "$1" DELETE '') in
    2?? | 404) ;;
    *) say "WARNING: $1 may send no alarm for up to 15 minutes. To shorten that, end the maintenance \"up.sh\" on the page" ;;
  esac
}
