#!/usr/bin/env bash
# Tests what deploy/compose/up.sh builds, and what it says about the notifier, with a mock of Docker.
# tests/installation uses the real one.
set -euo pipefail
project=$(cd "$(dirname "$0")/../.." && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp "$project"/deploy/compose/*.sh "$work"
touch "$work/.env"
mkdir -p "$work/bin" "$work/config/keys"
touch "$work"/{backup.jsonl,config/keys/secret,config/own}
chmod -R a+rX "$work"/{.env,backup.jsonl,config}
chmod 600 "$work/config/own"
# Plans $STEPS. Starting the service $FAILS fails, and $NOTIFIER is the id of a notifier that runs. The deletion of a silence gets
# the status $DELETION. The service `mine` stands for one that a user has added. The file `built` has a line for each build.
cat >"$work/bin/docker" <<'END'
#!/usr/bin/env bash
case "$*" in
  *" version") echo 99.0.0 ;;
  "version --format "*) echo "$PROCESSOR" ;;
  "run "*" true") exit 1 ;;
  "run "*" --user 0 "*) script=${*: -1} && script=${script//\/config/config} && sh -c "${script//10001/$(id -g)}" ;;
  "compose config") echo "name: test" ;;
  "compose config --services") [ "$FAILS" != listing ] && printf '%s\n' kafka registry state-service state-service-bans api notifier mine ;;
  "compose "*"build "*) sed -E 's/.*build (--quiet )?//' <<<"$*" >>built ;;
  *"setup steps"*) cat >/dev/null && printf '%b\n' "$STEPS" ;;
  "compose up "*" $FAILS") exit 1 ;;
  "compose up "*) touch "started-${*: -1}" ;;
  "exec "*" - PUT "*) touch silenced && echo 200 ;;
  "exec "*" - DELETE "*) if [ "$DELETION" = 200 ]; then rm silenced; fi && echo "$DELETION" ;;
  "ps "*service=notifier*status=running*) printf '%s' "$NOTIFIER" ;;
  "ps "*service=notifier*) if [ -e started-notifier ]; then echo new; fi ;;
esac
END
chmod +x "$work/bin/docker"

expect() { # arguments: the exit code, all lines about the notifier as a pattern, and flags of up.sh
  local output status=0
  rm -f "$work"/started-*
  output=$(PATH=$work/bin:$PATH "$work/up.sh" "${@:3}" 2>&1) || status=$?
  # shellcheck disable=SC2053 # it is a pattern
  if [[ $status != "$1" || $(grep 'alarm' <<<"$output") != $2 ]]; then
    printf '%s: expected exit code %s and "%s", but got %s and:\n%s\n' "$STEPS" "$1" "$2" "$status" "$output" >&2
    exit 1
  fi
}

export STEPS='recreate api NEW\nadd notifier NEW 1\nrecreate kafka NEW' FAILS=nothing NOTIFIER=old
expect 0 ''
# Other users can read no secret, and the containers' group can read all of `config`.
[ -z "$(find "$work"/{.env,.applied,backup.jsonl,config} -perm -004)" ]
[ -z "$(find "$work/config" ! -perm -040)" ]
# Each image is built once, and alone.
printf '%s\n' setup api notifier kafka registry state-service state-service-bans mine | diff - "$work/built"
# If Compose cannot list the services, nothing is started.
FAILS=listing expect 1 ''
[ ! -e "$work/started-api" ]
expect 0 '*no alarm is sent until the last step*' --take-over
FAILS=api expect 1 '*the notifier still has its previous settings*'
FAILS=api NOTIFIER='' expect 1 '*no notifier is running*'
FAILS=notifier NOTIFIER='' expect 1 '*no notifier is running*'
FAILS=kafka expect 1 ''
STEPS='recreate api NEW\ncheck notifier' FAILS=api expect 1 ''

export STEPS='begin_work votes\nrecreate kafka NEW\nend_work votes' DELETION=200
waits='up.sh: votes: alarms wait until it is ready again'
ln -s "$(type -P true)" "$work/bin/sleep"
expect 0 "$waits"
[ ! -e "$work/silenced" ]
FAILS=kafka expect 1 "$waits"
[ ! -e "$work/silenced" ]
FAILS=kafka DELETION=503 expect 1 "$waits*WARNING: votes may send no alarm*"
echo IMAGE_REPOSITORY=example.com/votes >"$work/.env"
for expected in 'arm64 processor, arm64,' 'amd64 docker login'; do
  output=$(PROCESSOR=${expected%% *} PATH=$work/bin:$PATH "$work/up.sh" 2>&1) || true
  [[ $output == *"${expected#* }"* ]] || { echo "expected \"${expected#* }\", but got: $output" >&2 && exit 1; }
done
echo "up.sh protects the secrets, builds each image, and says when alarms are not sent and why it has no images"
