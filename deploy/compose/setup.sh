#!/usr/bin/env bash
# usage: setup.sh FOLDER test-mail|no-test-mail 'NAME ...'
#
# Runs in a container that has the variables of .env, whose names are the last argument, and `config` as its working
# directory. Lets both programs check their settings, and sends the test mail. Only if all of that succeeds, it writes
# the access file and the notifier's settings to FOLDER, where the running programs read them.
set -euo pipefail
generated=$1 test_mail=$2 names=$3
umask 077
draft=$(mktemp -d)
trap 'rm -rf "$draft"' EXIT

say() { printf 'setup: %s\n' "$*" >&2; }
die() { say "$*"; exit 2; }
random() { od -An -N"$1" -tx1 /dev/urandom | tr -d ' \n'; }
sha256() { sha256sum | cut -d ' ' -f 1; }

# A misspelt variable would have no effect, and the programs cannot tell it from the rest of their environment.
check_names() {
  local known name unknown=()
  known=$({ state-service --scenario site-down --help && notifier --help; } | sed -n 's/.*\[env: \([A-Z_]*\).*/\1/p')
  known+=$(printf '\n%s' ADMIN_PASSWORD ADMIN_USER AGENT_TOKENS BUILD_PROFILE PUBLIC_URL PUBLISH_AT)
  for name in $names; do
    case $name in COMPOSE_* | HTTP_PROXY | HTTPS_PROXY) continue ;; esac
    grep -qxF "$name" <<<"$known" || grep -qsE "\\$\\{${name}[:}]" ./*.toml || unknown+=("$name")
  done
  if [ ${#unknown[@]} != 0 ]; then
    die "unknown variables in .env: ${unknown[*]}; docs/reference/flags.md lists the known ones"
  fi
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
  local application=site-attack sender=${NOTIFIER_FROM:-} domain='@([A-Za-z0-9.-]+)>?$'
  if [ "$SCENARIO" != site-attack ]; then
    # The description of a scenario begins with its name.
    application=$(state-service check "$SCENARIO")
    application=${application%%:*}
  fi
  {
    printf 'application-id = "%s"\napi-url = "%s"\n' "$application" "$PUBLIC_URL"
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
    env | grep -E '^(SMTP_|NOTIFIER_(TO|FROM|ROUTES)=)' | sort
    if [ -n "${NOTIFIER_ROUTES:-}" ]; then cat "$NOTIFIER_ROUTES"; fi
  } | sha256 >"$draft/tested"
  if [ -f "$generated/tested" ] && [ "$(<"$draft/tested")" = "$(<"$generated/tested")" ]; then return; fi
  say "sending a test to each recipient"
  notifier test --config "$draft/notifier.toml" ||
    die "the test was not accepted: correct the settings (docs/operate/install.md has the usual causes), or start without a test by ./up.sh --no-test-mail"
}

check_names
write_access_file
write_notifier_settings
# The trial starts set their own log level, so another command checks the user's LOG.
notifier routes example.com 'NEW -> ALARM' --config "$draft/notifier.toml" >"$draft/said" 2>&1 || {
  cat "$draft/said" >&2
  die "notifier refuses its settings"
}
try_to_start state-service --state-dir "$draft/state"
try_to_start notifier --config "$draft/notifier.toml"
if [ "$test_mail" = test-mail ]; then send_test_mail; fi

# A running program reads the access file again when it changes, so it must never see half of it.
for file in instances.token access.toml notifier.toml tested; do
  if [ -f "$draft/$file" ]; then cp "$draft/$file" "$generated/$file.new" && mv "$generated/$file.new" "$generated/$file"; fi
done
say "the settings are valid"
