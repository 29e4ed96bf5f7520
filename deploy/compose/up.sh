#!/usr/bin/env bash
# Starts the installation, or applies new settings or a new release to it. Running containers are replaced only after
# all checks have passed. deploy/installer has the logic; this script calls Docker.
set -euo pipefail

say() { printf 'up.sh: %s\n' "$*" >&2; }
die() { say "$*"; exit 2; }
random() { od -An -N"$1" -tx1 /dev/urandom | tr -d ' \n'; }

skips_test='' backup='' skip_reports='' take_over='' changes_servers=''
while [ $# != 0 ]; do
  case $1 in
    --no-test-mail) skips_test=1 ;;
    --take-over) take_over=1 ;;
    --change-servers) changes_servers=1 ;;
    --skip-reports) skip_reports=$1 ;;
    --restore)
      [ -f "${2:-}" ] || { say "--restore needs a file that \`state-service export\` has written"; exit 2; }
      backup=$(cd "$(dirname "$2")" && pwd)/$(basename "$2")
      shift ;;
    *) say "usage: ./up.sh [--no-test-mail] [--restore FILE [--skip-reports]] [--take-over] [--change-servers]"; exit 2 ;;
  esac
  shift
done
[ -z "$skip_reports" ] || [ -n "$backup" ] || die "--skip-reports needs --restore"
cd "$(dirname "$0")"
# shellcheck source=deploy/compose/steps.sh
. ./steps.sh
# shellcheck source=deploy/compose/own-programs.sh
. ./own-programs.sh

version_of() { docker "$1" version 2>/dev/null | grep -oE '[0-9]+\.[0-9]+\.[0-9]+' | sed -n 1p; }
is_at_least() { [ "$(printf '%s\n' "$1" "$2" | sort -V | sed -n 1p)" = "$2" ]; }
require() { is_at_least "$(version_of "$1")" "$2" || die "this needs \`docker $1\` $2 or later${3:-}: see https://docs.docker.com/engine/install/"; }
require compose 2.20.0
require buildx 0.10.0
if is_at_least "$(version_of compose)" 2.40.2; then require buildx 0.17.0 ", for this version of compose"; fi

# Docker would notice a port that is in use only at the last step.
require_free_ports() {
  local config name host port
  # If Compose cannot read .env, the installer says why.
  config=$(docker compose config 2>/dev/null) || return 0
  name=$(sed -n 's/^name: //p' <<<"$config")
  while read -r host port; do
    (: <"/dev/tcp/$host/$port") 2>/dev/null || continue
    # The running installation may have the port itself.
    docker ps --filter "label=com.docker.compose.project=$name" --format '{{.Ports}}' | grep -F ":$port->" >/dev/null ||
      die "port $port is in use. Stop the program that has it, such as the demo, or choose another port with PUBLISH_AT and" \
        "PUBLIC_URL in .env. Nothing was started or changed"
  done < <(awk '
    $1 == "-" { host = "127.0.0.1" }
    { gsub(/["\047]/, "") }
    $1 == "host_ip:" && $2 != "0.0.0.0" { host = $2 }
    $1 == "published:" { print host, $2 }' <<<"$config")
}

# The installer checks .env, so this script must read the one variable that says where the installer comes from.
provide_installer() {
  local repository build=(docker build --quiet --load --target installer --tag shared-state/installer)
  repository=$(sed -nE "s/^ *(export +)?IMAGE_REPOSITORY *= *['\"]?([^'\"#[:space:]]*).*/\2/p" .env | tail -n 1)
  if [ -z "$repository" ]; then
    "${build[@]}" ../.. >/dev/null
  else
    # An image for another processor may be pulled, but does not start.
    { "${build[@]}" --file ../images/published.Dockerfile --build-arg "IMAGE_REPOSITORY=$repository" ../images >/dev/null &&
      docker run --rm --network none shared-state/installer true; } || explain_missing_images "$repository"
  fi
}

explain_missing_images() { # argument: the repository
  local processor
  processor=$(docker version --format '{{.Server.Arch}}')
  [ "$processor" = amd64 ] || die "IMAGE_REPOSITORY: cannot get images for this machine's processor, $processor, from $1. The" \
    "workflow publishes them only for amd64, so remove IMAGE_REPOSITORY to build them here. Nothing was started or changed"
  die "IMAGE_REPOSITORY: cannot pull the images of this clone's release from $1. Write no tag, check out a" \
    "published release, and run \`docker login\` if the registry needs it. Nothing was started or changed"
}

# Makes the files private that all users can read. A file that only its group can read keeps its mode.
make_private() { find -L "$@" -prune -type f -perm -004 -exec chmod go-rwx {} + 2>/dev/null || true; }

# Lets the containers read `config` through their group, and closes it to other users. Files keep their owner, and new ones inherit
# the group. The containers mount the folder itself, and not a copy, because they pick up a changed secret while they run.
protect_config() {
  docker run --rm --network none --user 0 --volume "$PWD/config:/config:z" shared-state/installer \
    sh -c 'chgrp -hR 10001 /config && chmod -R g=rX,o= /config && find /config -type d -exec chmod g+s {} +' ||
    say "WARNING: cannot give $PWD/config to the containers' group 10001, so other users may be able to read its files"
}

if [ ! -e .env ]; then
  (
    umask 077
    sed -e "s/^ADMIN_PASSWORD=.*/ADMIN_PASSWORD='$(random 12)'/" \
      -e "s/^AGENT_TOKENS=.*/AGENT_TOKENS=berlin:$(random 24),paris:$(random 24)/" example.env >.env
  )
  say "wrote $PWD/.env, with a random password and random tokens"
  say "fill in the mail server, the sender and the recipients, then run this again"
  exit 2
fi

# Compose would prefer variables of this shell to those in .env.
unset BUILD_PROFILE IMAGE_REPOSITORY INSTANCES PUBLISH_AT
require_free_ports

say "checking .env; the first time, this takes a few minutes"
provide_installer
make_private .env backup*
protect_config
checked=$(docker run --rm --interactive --network none --volume "$PWD/config:/config:ro,z" shared-state/installer installer check <.env) ||
  die "nothing was started or changed"
names=$(sed -n 1p <<<"$checked") own_programs=$(sed 1d <<<"$checked")
each_own_program require_sources
for name in $names; do if [[ $name == *__* ]]; then unset "$name"; fi; done

override=compose.override.yaml heading='# Written by up.sh from .env. Do not edit.' has_own_override=''
clear_override() { printf '%s\nservices: {}\n' "$heading" >$override; }
# COMPOSE_FILE may name it.
if [ ! -e $override ] && [[ " $names " == *' COMPOSE_FILE '* ]]; then clear_override; fi
if [ -e $override ] && [ "$(head -n 1 $override)" != "$heading" ]; then has_own_override=1; fi

project=$(docker compose config 2>/dev/null | sed -n 's/^name: //p') || { docker compose config --quiet; exit 2; }

# This comes before the build, which would replace the other installation's images. The installer checks the volumes.
is_own=$take_over
while IFS= read -r folder; do
  [ "$folder" -ef . ] || [ -n "$take_over" ] || die "the installation $project belongs to $folder. For a second one, set" \
    "COMPOSE_PROJECT_NAME and PUBLISH_AT in .env. To move it to this folder, run ./up.sh --take-over"
  is_own=1
done < <(list_containers --format '{{.Label "com.docker.compose.project.working_dir"}}')

say "building or pulling the images; the first time, this is slow"
# Each image is built alone: parallel builds can miss BuildKit's cache, compile twice, and give an unchanged service a new image.
# The scenarios and the servers follow below, because compose.override.yaml still has those of the last run.
built_first=(setup api notifier)
for service in "${built_first[@]}"; do docker compose --profile setup build "$service"; done

export COMPOSE_IGNORE_ORPHANS=true
descriptions=$(each_own_program validate_own_program) || exit 2
configured=$(docker compose run --rm -T -e "SETUP_FOLDER=$(pwd -P)" -e "SETUP_IS_OWNER=$is_own" -e "SETUP_RESTORES=$backup" \
  -e "SETUP_HAS_OVERRIDE=$has_own_override" -e "SETUP_SKIPS_TEST=$skips_test" -e "SETUP_OWN_PROGRAMS=$descriptions" \
  -e "SETUP_CHANGES_SERVERS=$changes_servers" setup configure /etc/shared-state "$names" <"${backup:-/dev/null}") || die "nothing was started or changed"
plan=$(sed -n 1p <<<"$configured") services=$(sed 1d <<<"$configured")
if [ -n "$services" ]; then
  printf '%s\n' "$heading" "$services" >$override
elif [ -e $override ] && [ -z "$has_own_override" ]; then
  clear_override
fi
# Each scenario needs the image under its own name. Services that the user has added are built here too.
all_services=$(docker compose config --services)
for service in $all_services; do
  if [[ " ${built_first[*]} " != *" $service "* ]]; then docker compose build --quiet "$service"; fi
done
steps=''
trap '[ $? = 0 ] || warn_of_missing_alarms "$steps"' EXIT
if [ -n "$take_over" ]; then
  say "stopping all containers, including the notifier: no alarm is sent until the last step"
  docker compose down --remove-orphans
fi

# .applied has a line for each container, with a fingerprint of the settings that it was started with.
ids=$(list_containers --quiet)
applied=$(grep -sF "${ids:-none}" .applied || true)
echo "$applied" >.applied
make_private .applied
# For a name that it does not know, Docker still prints the others.
inspect() { xargs docker "$1" inspect 2>/dev/null || true; }
facts="[$plan, $(docker compose config --format json), $(inspect container <<<"${ids:-none}"), $(docker compose config --images | inspect image)]"
steps=$(docker compose run --rm -T setup steps "$applied" <<<"$facts")
while read -r -a step; do
  "step_${step[0]}" "${step[@]:1}" </dev/null || {
    say "${step[1]} is not ready; \`docker compose ps\` and \`docker compose logs\` in $PWD say more"
    exit 1
  }
  steps=$(sed 1d <<<"$steps")
done <<<"$steps"
if grep -qx kafka <<<"$all_services"; then stop_syncing_heartbeats; fi
# Each upgrade leaves the images of the release before.
docker image prune --force --filter "label=com.docker.compose.project=$project" >/dev/null || true
say "ready at http://$(docker compose port api 8080); log in with ADMIN_USER and ADMIN_PASSWORD of .env"
