#!/usr/bin/env bash
# Installs the packages of `make package` into a clean Debian in a temporary folder. Starts the state service, the notifier
# and simulated agents there as their units say, and waits for the mail about an attack. Then purges the packages and their user, and
# installs them again. Needs root and debootstrap.
#
#   cargo run -p test-servers -- exec -- scripts/try-packages.sh [OLD]
#
# OLD is a folder with the packages of an earlier release. They are installed first, and the upgrade must keep settings and data.
set -euo pipefail
cd "$(dirname "$0")/.."

die() { echo "try-packages: $*" >&2; exit 1; }
[ "$(id -u)" = 0 ] && command -v debootstrap >/dev/null || die "this needs root, and: apt-get install debootstrap"
[ -n "${KAFKA_BOOTSTRAP:-}" ] || die "run it with servers: cargo run -p test-servers -- exec -- $0"
target=$(cargo metadata --no-deps --locked --format-version 1 | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
debs=("$target"/debian/shared-state*.deb)
[ -e "${debs[0]}" ] || die "there are no packages: make package"

work=$(mktemp -d) pids=()
root=$work/root
end() {
  local status=$?
  [ "$status" = 0 ] || tail -n 15 "$work"/*.log >&2
  kill "${pids[@]}" 2>/dev/null || true
  wait
  rm -rf --one-file-system "$work"
}
trap end EXIT
inside() { env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin DEBIAN_FRONTEND=noninteractive chroot "$root" "$@"; }
await() { # arguments: what is awaited, and the command that checks it
  for _ in $(seq 240); do "${@:2}" >/dev/null 2>&1 && return; sleep 0.5; done
  die "not seen within 2 minutes: $1"
}

echo "installing Debian and the packages"
unshare --mount debootstrap --variant=minbase "$(. /etc/os-release && echo "$VERSION_CODENAME")" "$root" >"$work/install.log" 2>&1
install_packages() { # arguments: files; like an unattended upgrade, keeps settings that were edited
  rm -f "$root"/tmp/*.deb && cp "$@" "$root/tmp"
  inside sh -c 'apt-get install -y --no-install-recommends -o Dpkg::Options::=--force-confold /tmp/*.deb' >>"$work/install.log" 2>&1
}
if [ $# = 0 ]; then install_packages "${debs[@]}"; else install_packages "$1"/shared-state*.deb; fi
if command -v systemd-analyze >/dev/null; then
  systemd-analyze verify --root="$root" --recursive-errors=no --man=no "$root"/lib/systemd/system/shared-state*.service
else
  echo "the check of the units needs systemd-analyze: apt-get install systemd" >&2
  exit 1
fi

"$target/debug/test-servers" mail --dir "$work/mail" >"$work/smtp" 2>"$work/mail.log" &
pids+=($!)
await "the mail server" test -s "$work/smtp"
cat >"$root/etc/shared-state/environment" <<END
KAFKA_BOOTSTRAP=$KAFKA_BOOTSTRAP
SCHEMA_REGISTRY_URL=$SCHEMA_REGISTRY_URL
SMTP_URL=$(head -n 1 "$work/smtp")
LISTEN=127.0.0.1:0
NOTIFIER_LISTEN=127.0.0.1:0
END

start() { # argument: a unit; does what systemd does for its user, variables, state folder and command
  local file=$root/lib/systemd/system/$1.service user state variables command as_unit
  setting() { sed -n "s/^$1=//p" "$file"; }
  user=$(setting User) state=$(setting StateDirectory)
  [ -z "$state" ] || inside install -d -o "$user" -g "$user" "/var/lib/$state"
  mapfile -t variables < <(grep '^[A-Z]' "$root$(setting EnvironmentFile)")
  # /proc is mounted only for this process, so nothing stays behind.
  as_unit=(env -i "${variables[@]}" "$(command -v unshare)" --mount-proc="$root/proc" "$(command -v chroot)" --userspec="$user:$user" "$root")
  read -ra command < <(setting ExecStart)
  "${as_unit[@]}" "${command[@]}" >"$work/$1.log" 2>&1 &
  pids+=($!)
}
start_services() {
  rm -f "$work/shared-state.log"
  start shared-state
  await "the state service" grep -q "other instances reach" "$work/shared-state.log"
  api=$(grep -m 1 "other instances reach" "$work/shared-state.log" | grep -o 'http://127.0.0.1:[0-9]*')
  await "a ready state service" curl -sf "$api/readyz"
  start shared-state-notifier
}
stop_services() {
  while [ ${#pids[@]} -gt 1 ]; do
    pid=${pids[-1]}
    unset 'pids[-1]'
    kill "$pid"
    wait "$pid" || die "a program has ended with exit code $?"
  done
}
has_mail() { grep -rliE "^subject:.*$1" "$work/mail" | xargs -r grep -li '^to:.*edited@example.com' | grep -q .; }
set_attacked() { curl -sSf -X PUT "$api/v1/objects/$1?wait=30s" -H 'content-type: application/json' -d '{"verdict": "UNDER_ATTACK"}' >/dev/null; }

# As that file says, a recipient on another machine needs a sender.
sed -i 's/root@localhost/edited@example.com/; s/^# from =/from =/' "$root/etc/shared-state/notifier.toml"
start_services
if [ $# != 0 ]; then
  set_attacked old.example.com
  await "a mail of the old release" has_mail old.example.com
  stop_services
  settings=$(cat "$root"/etc/shared-state/{environment,notifier.toml})
  install_packages "${debs[@]}"
  [ "$settings" = "$(cat "$root"/etc/shared-state/{environment,notifier.toml})" ] || die "the upgrade has changed the settings"
  [ -n "$(ls "$root/var/lib/shared-state")" ] || die "the upgrade has removed the stores"
  start_services
  [ "$(curl -sSf "$api/v1/list")" = old.example.com ] || die "the upgrade has lost an object"
  curl -sSf -X DELETE "$api/v1/objects/old.example.com" >/dev/null
  await "the end of the old release's incident" has_mail 'deleted.*old.example.com'
  echo "the upgrade has kept settings and data"
fi
start shared-state-agent-sim
await "a mail about an attack" has_mail 'attack.*site-'
unshare --mount-proc="$root/proc" env -i "$(command -v chroot)" "$root" /usr/bin/notifier test || die "a command lacks the settings of its service"
stop_services

inside sh -c 'dpkg --purge $(dpkg-query -Wf "\${Package} " "shared-state*") && userdel shared-state' >>"$work/install.log" 2>&1
install_packages "${debs[@]}" || die "the packages cannot be installed again after a purge"
echo "the packages work"
