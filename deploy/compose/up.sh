#!/usr/bin/env bash
# Starts the installation, or applies new settings or a new release to it. Running containers are replaced only after
# all checks have passed.
set -euo pipefail

say() { printf 'up.sh: %s\n' "$*" >&2; }
random() { od -An -N"$1" -tx1 /dev/urandom | tr -d ' \n'; }

test_mail=test-mail backup=
while [ $# != 0 ]; do
  case $1 in
    --no-test-mail) test_mail=no-test-mail ;;
    --restore)
      [ -f "${2:-}" ] || { say "--restore needs a file that \`state-service export\` has written"; exit 2; }
      backup=$(cd "$(dirname "$2")" && pwd)/$(basename "$2")
      shift ;;
    *) say "usage: ./up.sh [--no-test-mail] [--restore FILE]"; exit 2 ;;
  esac
  shift
done
cd "$(dirname "$0")"

# The container's user may not be allowed to read the backup, so it gets a copy.
import() {
  docker compose run --rm --no-TTY --no-deps state-service \
    sh -c 'cat >/tmp/backup.jsonl && exec state-service import /tmp/backup.jsonl "$@"' sh "$@" <"$backup"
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

names=$(./check-env.sh .env)
# Compose would prefer variables of this shell to those in .env.
unset PUBLISH_AT BUILD_PROFILE

say "building the programs; the first time, this can take half an hour or more"
docker compose --profile setup build

if ! { { [ -z "$backup" ] || import --check; } &&
  docker compose run --rm --no-TTY setup "$test_mail" "$names" </dev/null; }; then
  say "nothing was started or changed"
  exit 2
fi

if [ -n "$backup" ]; then
  docker compose up --wait kafka registry
  docker compose stop api notifier state-service
  import --replace --skip-reports || { say "the backup is not restored: remove the cause, and run this again"; exit 1; }
fi

# Compose does not notice changes in `config` or in the generated files, so the programs are always replaced.
if ! { docker compose up --wait kafka registry &&
  docker compose up --wait --no-deps --force-recreate state-service notifier api; }; then
  docker compose logs --tail 10 >&2
  say "a container is not ready; \`docker compose ps\` and \`docker compose logs\` in $PWD say more"
  exit 1
fi
say "ready at http://$(docker compose port api 8080); log in with ADMIN_USER and ADMIN_PASSWORD of .env"
