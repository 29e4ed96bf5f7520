#!/usr/bin/env bash
# usage: setup.sh FOLDER test-mail|no-test-mail 'NAME ...'
#
# Runs in a container that has the variables of .env, whose names are the last argument, and `config` as its working
# directory. Lets both programs check their settings, and sends the test mail. Only if all of that succeeds, it writes
# the access file and the settings of notifier and proxy to FOLDER, where the running programs read them.
#
# It then prints the plan for up.sh: the further services for compose, after comments such as `# restore: SERVICE`. up.sh sets
#   SETUP_FOLDER         its own folder
#   SETUP_IS_OWNER       if it knows that the installation belongs to that folder
#   SETUP_RESTORES       if the standard input is a backup
#   SETUP_HAS_OVERRIDE   if the user has written a compose.override.yaml
set -euo pipefail
generated=$1 test_mail=$2 names=$3
umask 077
exec {plan}>&1 >&2
draft=$(mktemp -d)
trap 'rm -rf "$draft"' EXIT

say() { printf 'setup: %s\n' "$*" >&2; }
die() { say "$*"; exit 2; }
random() { od -An -N"$1" -tx1 /dev/urandom | tr -d ' \n'; }
sha256() { sha256sum | cut -d ' ' -f 1; }
# shellcheck source=deploy/compose/scenarios.sh
. "$(dirname "$0")/scenarios.sh"

# The volumes outlast the containers, so they note their folder. Those of release 0.4 are recognised by an agent's token.
check_owner() {
  local agent owner='another folder'
  echo "${SETUP_FOLDER:-}" >"$draft/owner"
  if [ -n "${SETUP_IS_OWNER:-}" ] || [ ! -f "$generated/access.toml" ]; then return; fi
  if [ -f "$generated/owner" ]; then
    owner=$(<"$generated/owner")
    if [ "$owner" = "${SETUP_FOLDER:-}" ]; then return; fi
  else
    for agent in ${AGENT_TOKENS//,/ }; do
      if grep -qF "$(printf %s "${agent#*:}" | sha256)" "$generated/access.toml"; then return; fi
    done
  fi
  die "the volumes of this installation belong to $owner. For a second one, set COMPOSE_PROJECT_NAME and PUBLISH_AT in .env." \
    "To move it to this folder, run ./up.sh --take-over"
}

# A misspelt variable would have no effect, and the programs cannot tell it from the rest of their environment.
check_names() {
  local known of_service entry name unknown=()
  variables_of() { "$@" --help | sed -n 's/.*\[env: \([A-Z_]*\).*/\1/p'; }
  of_service=$(variables_of state-service --scenario site-down)
  known=$of_service$'\n'$(variables_of notifier)
  for entry in "${entries[@]}"; do known+=$(awk -v prefix="$(prefix_of "$entry")" '{ printf "\n%s%s", prefix, $0 }' <<<"$of_service"); done
  known+=$(printf '\n%s' ADMIN_PASSWORD ADMIN_USER AGENT_TOKENS BUILD_PROFILE PUBLIC_URL PUBLISH_AT)
  for name in $names; do
    case $name in COMPOSE_* | HTTP_PROXY | HTTPS_PROXY) continue ;; esac
    case ${#entries[@]}:$name in
      1:*) ;;
      *:APPLICATION_ID | *:EXPECT_AGENT | *:FORGET_AFTER | *:FRESHNESS | *:MAPPING | *:QUORUM | *:VOTES_FOR | *:WEIGHT)
        [ -z "${!name}" ] || die "$name must say which scenario it is for, such as $(prefix_of "${entries[0]}")$name" ;;
    esac
    grep -qxF "$name" <<<"$known" || grep -qsE "\\$\\{${name}[:}]" ./*.toml || unknown+=("$name")
  done
  if [ ${#unknown[@]} != 0 ]; then
    die "unknown variables in .env: ${unknown[*]}; --help of state-service and notifier lists the known ones (see docs/reference/configuration.md)"
  fi
}

# Agents that report to /v1 reach the first scenario, so it must not change by accident.
check_first_scenario() {
  local previous
  if [ ! -f "$generated/notifier.toml" ]; then return; fi
  previous=$(sed -nE 's/^application(-id = |s = \[)"([^"=]*).*/\2/p' "$generated/notifier.toml")
  if [[ " ${applications[*]:1} " == *" $previous "* ]]; then
    die "keep $previous as the first in SCENARIO, because its agents may use the URLs without /scenarios/$previous"
  elif [ "$previous" != "${applications[0]}" ]; then
    echo '# replace: state-service' >>"$draft/plan"
  fi
}

# With several scenarios, the header of the backup says which one it is for.
check_backup() {
  local i header
  gzip -dcf >"$draft/backup.jsonl"
  header=$(head -c 1000 "$draft/backup.jsonl" | tr -d ' \000')
  for i in "${!entries[@]}"; do
    if [ ${#entries[@]} = 1 ] || [[ $header == *"\"application\":\"${applications[i]}\""* ]]; then
      (enter_scenario "$i" && state-service import "$draft/backup.jsonl" --check)
      echo "# restore: ${services[i]}" >>"$draft/plan"
      return
    fi
  done
  die "the file is not a backup of any of these scenarios: ${applications[*]}"
}

write_access_file() {
  local hash agent
  if [ -f "$generated/instances.token" ]; then
    cp "$generated/instances.token" "$draft"
  else
    random 24 >"$draft/instances.token"
  fi
  # Every Debian has perl, whose crypt() is that of the C library. A salt of bcrypt has 22 characters.
  hash=$(SALT=$(random 11) perl -e 'print crypt($ENV{ADMIN_PASSWORD}, q($2b$10$) . $ENV{SALT})')
  {
    # The user's file comes first, so that errors name its line numbers.
    if [ -e access.toml ]; then cat access.toml; fi
    printf '\n[instances]\ntoken_file = "instances.token"\n'
    printf '[[users]]\nname = "%s"\nbcrypt = "%s"\nroles = ["operate"]\n' "$ADMIN_USER" "$hash"
    for agent in ${AGENT_TOKENS//,/ }; do
      printf '[[tokens]]\nname = "%s"\nsha256 = "%s"\nroles = ["report"]\n' "${agent%%:*}" "$(printf %s "${agent#*:}" | sha256)"
    done
  } >"$draft/access.toml"
  if grep -qE '^[[:blank:]]*\[tls\]' "$draft/access.toml"; then
    die "config/access.toml has [tls], but the containers reach each other by HTTP: put a reverse proxy in front instead"
  fi
}

write_notifier_settings() {
  local i sender=${NOTIFIER_FROM:-} domain='@([A-Za-z0-9.-]+)>?$'
  {
    printf 'applications = ['
    for i in "${!entries[@]}"; do printf '"%s=http://%s:%s", ' "${applications[i]}" "${services[i]}" "${ports[i]}"; done
    printf ']\napi-url = "%s"\n' "$PUBLIC_URL"
    # The host name of a container has no domain, and strict mail servers refuse such a greeting.
    if [[ $sender =~ $domain ]]; then printf 'smtp-hello = "%s"\n' "${BASH_REMATCH[1]}"; fi
  } >"$draft/notifier.toml"
}

# Starts a program with a closed port as its Kafka and its registry, so that it cannot disturb a running installation.
# When the program complains about that port, it has accepted its settings and the files that they name.
try_to_start() {
  local log line pid said=''
  exec {log}< <(exec "$@" --log warn --listen 127.0.0.1:0 --bootstrap-servers 127.0.0.1:1 \
    --schema-registry-url http://127.0.0.1:1 --access-file "$draft/access.toml" 2>&1)
  pid=$!
  while IFS= read -r -t 120 -u "$log" line; do
    if [[ $line == *127.0.0.1:1[/:]* ]]; then
      kill -KILL "$pid"
      return
    fi
    said+=$line$'\n'
  done
  printf %s "${said//"$draft/access.toml"/config/access.toml}" >&2
  die "$1 refuses its settings"
}

# A test goes to every recipient, pagers included. So it is repeated only after a change that concerns the delivery.
send_test_mail() {
  {
    env | grep -E '^(SMTP_|NOTIFIER_(TO|FROM|ROUTES|HEARTBEAT_URL|HEARTBEAT_URL_FILE)=)' | sort
    if [ -n "${NOTIFIER_ROUTES:-}" ]; then cat "$NOTIFIER_ROUTES"; fi
  } | sha256 >"$draft/tested"
  if [ -f "$generated/tested" ] && [ "$(<"$draft/tested")" = "$(<"$generated/tested")" ]; then return; fi
  say "sending a test to each recipient"
  notifier test --config "$draft/notifier.toml" ||
    die "the test was not accepted: correct the settings (docs/operate/install.md has the usual causes), or start without a test by ./up.sh --no-test-mail"
}

check_owner
read_scenarios
check_names
echo "# services: ${services[*]}" >"$draft/plan"
check_first_scenario
if [ -n "${SETUP_RESTORES:-}" ]; then check_backup; fi
if [ -n "$(print_services)" ] && { [ -n "${SETUP_HAS_OVERRIDE:-}" ] || [[ ${COMPOSE_FILE:-compose.override.yaml} != *compose.override.yaml* ]]; }; then
  die "up.sh needs compose.override.yaml for the scenarios. Name your own file mine.yaml," \
    "and add COMPOSE_FILE=compose.yaml:compose.override.yaml:mine.yaml to .env"
fi
print_services >>"$draft/plan"
print_upstreams >"$draft/upstreams.conf"
write_access_file
write_notifier_settings
# The trial starts set their own log level, so another command checks the user's LOG.
notifier routes example.com 'NEW -> ALARM' --config "$draft/notifier.toml" >"$draft/said" 2>&1 || {
  cat "$draft/said" >&2
  die "notifier refuses its settings"
}
for i in "${!entries[@]}"; do
  (enter_scenario "$i" && try_to_start state-service --state-dir "$draft/state") || die "check the settings of ${entries[i]}"
done
try_to_start notifier --config "$draft/notifier.toml"
if [ "$test_mail" = test-mail ]; then send_test_mail; fi

# A running program reads the access file again when it changes, so it must never see half of it.
for file in instances.token access.toml notifier.toml upstreams.conf owner tested; do
  if [ -f "$draft/$file" ]; then cp "$draft/$file" "$generated/$file.new" && mv "$generated/$file.new" "$generated/$file"; fi
done
say "the settings are valid"
cat "$draft/plan" >&"$plan"
