#!/usr/bin/env bash
# Replaces the containers whose settings have changed. up.sh sources this file, so it must work with the bash 3.2 of macOS.
#
# Compose would replace all instances of a service at once, and would not notice a change in the folder `config`. So the file
# .applied has a line for each container, with a checksum of the settings that it was started with.

containers_of() { docker compose ps --all --quiet "$1" | while read -r id; do
  # Those of `docker compose run` are not instances.
  if [ "$(docker inspect --format '{{index .Config.Labels "com.docker.compose.oneoff"}}' "$id")" != True ]; then echo "$id"; fi
done; }
status_of() { docker inspect --format '{{.State.Status}} {{with .State.Health}}{{.Status}}{{else}}healthy{{end}}' "$1"; }
is_healthy() { [ "$(status_of "$1")" = 'running healthy' ]; }
remove() { docker stop "$1" >/dev/null && docker rm "$1" >/dev/null; }

# `docker compose up --wait` fails at once for an unhealthy container, which may only be recovering from an outage.
await_recovery() {
  local id deadline=$((SECONDS + 120))
  for id in $(containers_of "$1"); do
    while [ "$(status_of "$id")" = 'running unhealthy' ] && [ $SECONDS -lt $deadline ]; do sleep 2; done
  done
}

settings_of() { # arguments: the service, and the files and folders that it reads at its start
  local service=$1
  shift
  {
    # Each container has all variables of .env. One for a single scenario counts only there, under its name without the prefix.
    docker compose config "$service" | grep -vE "^ +(${scenario_variables:-none}):"
    docker compose config --images "$service" | sort | xargs docker image inspect --format '{{.RootFS.Layers}}'
    # The programs apply a new access file without a restart.
    find -L "$@" -type f ! -name access.toml -exec cksum {} + | sort
  } | cksum
}

# Adds containers until the service has this number, and waits for them. If one fails, removes it again.
scale_to() { # arguments: the service, the number, and the settings
  local before id status=0
  before=$(containers_of "$1")
  await_recovery "$1"
  docker compose up --wait --no-deps --no-recreate --scale "$1=$2" "$1" || status=1
  for id in $(containers_of "$1"); do
    if [[ $before == *"$id"* ]]; then continue; fi
    echo "$id $3" >>.applied
    if [ $status != 0 ]; then
      docker logs --tail 10 "$id" >&2
      if [ -n "$before" ]; then remove "$id"; fi
    fi
  done
  return $status
}

# An outdated container stops only when its successor is ready. So if that refuses its settings, the service goes on as before.
roll_out() { # arguments: the service, and its number of instances
  local settings id outdated='' count=0
  settings=$(settings_of "$1" config)
  for id in $(containers_of "$1"); do
    if ! grep -qxF "$id $settings" .applied; then
      if is_healthy "$id"; then outdated+=" $id"; else remove "$id" && continue; fi
    fi
    count=$((count + 1))
  done
  for id in $outdated; do
    # An interrupted run can have left one too many.
    if [ $count -le "$2" ]; then count=$((count + 1)); fi
    scale_to "$1" $count "$settings" && remove "$id" || return 1
    count=$((count - 1))
  done
  scale_to "$1" "$2" "$settings"
}

# The number of instances, which a file of the user can change.
replicas_of() { docker compose config "$1" | awk '$1 == "replicas:" { print $2 }' | tail -n 1; }

# Two containers cannot publish the same port. So the proxy is reloaded, and replaced only if it has changed itself.
update_proxy() {
  local settings id
  settings=$(settings_of api nginx.conf) id=$(containers_of api)
  if grep -qxF "$id $settings" .applied && is_healthy "$id"; then
    docker exec "$id" nginx -s reload
  else
    docker compose up --wait --no-deps --force-recreate api && echo "$(containers_of api) $settings" >>.applied
  fi
}

forget_removed_containers() {
  touch .applied
  docker ps --all --quiet --no-trunc | { grep -Ff /dev/stdin .applied || true; } >.applied.new
  mv .applied.new .applied
}
