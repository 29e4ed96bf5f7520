#!/usr/bin/env bash
# Starts the installation, or applies new settings or a new release to it. Running containers are replaced only after
# all checks have passed.
set -euo pipefail

say() { printf 'up.sh: %s\n' "$*" >&2; }
die() { say "$*"; exit 2; }
random() { od -An -N"$1" -tx1 /dev/urandom | tr -d ' \n'; }

test_mail=test-mail backup='' skip_reports='' take_over=''
while [ $# != 0 ]; do
  case $1 in
    --no-test-mail) test_mail=no-test-mail ;;
    --take-over) take_over=1 ;;
    --skip-reports) skip_reports=$1 ;;
    --restore)
      [ -f "${2:-}" ] || { say "--restore needs a file that \`state-service export\` has written"; exit 2; }
      backup=$(cd "$(dirname "$2")" && pwd)/$(basename "$2")
      shift ;;
    *) say "usage: ./up.sh [--no-test-mail] [--restore FILE [--skip-reports]] [--take-over]"; exit 2 ;;
  esac
  shift
done
[ -z "$skip_reports" ] || [ -n "$backup" ] || die "--skip-reports needs --restore"
cd "$(dirname "$0")"
# shellcheck source=deploy/compose/rollout.sh
. ./rollout.sh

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

names=$(./check-env.sh .env)
# Compose would prefer variables of this shell to those in .env.
unset PUBLISH_AT BUILD_PROFILE
for name in $names; do if [[ $name == *__* ]]; then unset "$name"; fi; done

override=compose.override.yaml heading='# Written by up.sh from .env. Do not edit.' has_own_override=''
clear_override() { printf '%s\nservices: {}\n' "$heading" >$override; }
# COMPOSE_FILE may name it.
if [ ! -e $override ] && [[ " $names " == *' COMPOSE_FILE '* ]]; then clear_override; fi
if [ -e $override ] && [ "$(head -n 1 $override)" != "$heading" ]; then has_own_override=1; fi

project=$(docker compose config 2>/dev/null | sed -n 's/^name: //p') || { docker compose config --quiet; exit 2; }
list_containers() { docker ps --all --filter "label=com.docker.compose.project=$project" "$@"; }

# This comes before the build, which would replace the other installation's images. setup.sh checks the volumes.
is_own=$take_over
while IFS= read -r folder; do
  [ "$folder" -ef . ] || [ -n "$take_over" ] || die "the installation $project belongs to $folder. For a second one, set" \
    "COMPOSE_PROJECT_NAME and PUBLISH_AT in .env. To move it to this folder, run ./up.sh --take-over"
  is_own=1
done < <(list_containers --format '{{.Label "com.docker.compose.project.working_dir"}}')

say "building the programs; the first time, this can take half an hour or more"
docker compose --profile setup build

plan=$(docker compose run --rm --no-TTY -e "SETUP_FOLDER=$(pwd -P)" -e "SETUP_IS_OWNER=$is_own" -e "SETUP_RESTORES=$backup" \
  -e "SETUP_HAS_OVERRIDE=$has_own_override" setup "$test_mail" "$names" <"${backup:-/dev/null}") || die "nothing was started or changed"
planned() { sed -n "s/^# $1: //p" <<<"$plan"; }
services=$(planned services)
scenario_variables=$(sed -n 's/.*: [$]{\(.*\)}$/\1/p' <<<"$plan" | paste -sd '|' -)
if grep -q '^services:' <<<"$plan"; then
  { echo "$heading" && grep -v '^#' <<<"$plan"; } >$override
  # A new scenario needs the image under its own name.
  docker compose build --quiet
elif [ -e $override ] && [ -z "$has_own_override" ]; then
  clear_override
fi

fail() {
  say "$1 is not ready; \`docker compose ps\` and \`docker compose logs\` in $PWD say more"
  exit 1
}
export COMPOSE_IGNORE_ORPHANS=true
if [ -n "$take_over" ]; then docker compose down --remove-orphans; fi
forget_removed_containers
for service in kafka registry; do
  await_recovery $service
  docker compose up --wait $service || fail $service
done

if [ -n "$backup" ]; then
  docker compose stop "$(planned restore)"
  # The container's user may not be allowed to read the backup, so it gets a copy.
  docker compose run --rm --no-TTY --no-deps "$(planned restore)" \
    sh -c "cat >/tmp/backup.jsonl && exec state-service import /tmp/backup.jsonl --replace $skip_reports" <"$backup" || {
    docker compose start "$(planned restore)" || true
    say "the backup is not restored: remove the cause, and run this again"
    exit 1
  }
fi

# Instances of two scenarios must not answer under one name.
if [ -n "$(planned replace)" ]; then docker compose rm --stop --force notifier "$(planned replace)"; fi
for service in $services; do roll_out "$service" "$(replicas_of "$service")" || fail "$service"; done
update_proxy || fail "the proxy"
roll_out notifier 1 || fail "the notifier"

# The topics of a scenario that has left .env stay.
known=$(docker compose --profile '*' config --services)
list_containers --format '{{.ID}} {{.Label "com.docker.compose.service"}}' | while read -r id service; do
  if [[ $service == state-service-* ]] && ! grep -qxF "$service" <<<"$known"; then remove "$id"; fi
done
say "ready at http://$(docker compose port api 8080); log in with ADMIN_USER and ADMIN_PASSWORD of .env"
