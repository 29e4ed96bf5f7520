#!/usr/bin/env bash
# Checks a change, with the fastest checks first. Stops at the first one that fails, and then prints how long each took.
#
#   scripts/test.sh        format, lints, all unit tests, and the end-to-end tests that show each promise of docs/explanations/reliability.md
#   scripts/test.sh all    also every other end-to-end test, the test servers' own tests, the promises on an older Kafka, counted
#                          instructions, and random faults
set -euo pipefail
cd "$(dirname "$0")/.."
if [ "${BASH_VERSINFO[0]}" -lt 4 ]; then echo "this needs bash 4 or later; on macOS: brew install bash" >&2; exit 1; fi

all=${1:-}
target=$(cargo metadata --no-deps --locked --format-version 1 | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')

tried=tried-scenario
remove_tried_scenario() {
  rm -rf "scenarios/$tried" "${target:?}/$tried"
  if [ -f "$target/Cargo.lock.before" ]; then mv "$target/Cargo.lock.before" Cargo.lock; fi
}

names=() times=() current=preparation
table() {
  local status=$? i total=0
  remove_tried_scenario
  printf '\n%-52s %8s\n' "stage" "seconds"
  for i in "${!names[@]}"; do
    printf '%-52s %8d\n' "${names[$i]}" "${times[$i]}"
    total=$((total + times[i]))
  done
  printf '%-52s %8d\n' "total" "$total"
  if [ -n "$current" ]; then
    printf '\nFAILED in stage: %s\n' "$current" >&2
    [ "$status" != 0 ] || status=1
  else
    printf '\nall stages passed\n'
  fi
  exit "$status"
}
trap table EXIT
trap 'exit 130' INT TERM

stage() { # arguments: the name of the stage, and a command with its arguments
  local name=$1 start=$SECONDS status=0
  shift
  printf '\n=== %s: %s\n' "$name" "$*"
  current=$name
  "$@" || status=$?
  names+=("$name") times+=($((SECONDS - start)))
  if [ "$status" != 0 ]; then exit "$status"; fi
  current=
}

# Let each stage select the whole workspace. Another selection has other features, and cargo would compile dependencies
# again.
test_targets() { # arguments: folders of crates; prints their test targets as flags of cargo test
  local crate
  for crate in "$@"; do
    (cd "$crate/tests" 2>/dev/null && ls -d -- *.rs */main.rs 2>/dev/null) || true
  done | sed 's|/main\.rs$||; s|\.rs$||; s|^|--test=|' | sort -u
}
needs_servers=(tests/servers tests/faults tests/e2e)
mapfile -t other_crates < <(git ls-files '*Cargo.toml' | xargs dirname | grep -vxF "$(printf '%s\n' "${needs_servers[@]}")")
mapfile -t without_servers < <(test_targets "${other_crates[@]}")
mapfile -t of_servers < <(test_targets tests/servers tests/faults)
mapfile -t end_to_end < <(test_targets tests/e2e)

# The manual names a test for each promise.
mapfile -t promises < <(sed -n '/^## What is guaranteed/,/^## How/p' docs/explanations/reliability.md | grep -o '`[a-z_]*::[a-z0-9_:]*`' | tr -d '`' | sort -u)
test_promises() {
  local known unknown
  known=$(cargo test --locked --workspace --test=end_to_end -- --list | sed -n 's/: test$//p')
  unknown=$(printf '%s\n' "${promises[@]}" | grep -vxF "$known") && { echo "docs/explanations/reliability.md names a test that does not exist: $unknown"; return 1; }
  "$target/debug/test-servers" exec -- cargo test --locked --workspace --test=end_to_end -- --exact "${promises[@]}"
}

test_promises_on_older_kafka() (
  # Servers that the environment names would have another version.
  unset KAFKA_BOOTSTRAP SCHEMA_REGISTRY_URL
  export TEST_SERVERS_KAFKA=3.7
  test_promises
)

install_postfix() { # for one of the end-to-end tests; needs Debian and root
  if [ -x /usr/sbin/postfix ] && [ -x /usr/sbin/saslpasswd2 ]; then return; fi
  if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
    # Without a configuration, Debian does not start a mail server on this machine.
    echo "postfix postfix/main_mailer_type select No configuration" | debconf-set-selections
    apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends \
      postfix sasl2-bin libsasl2-modules >/dev/null && return
  fi
  echo "Postfix cannot be installed here. The test about it will fail."
}

install_receivers() { # for the tests with Dovecot and ntfy; needs Debian and root, and micromamba unless ntfy is installed
  PATH=$PATH:$target/ntfy/bin
  command -v ntfy >/dev/null || micromamba create -y -q -p "$target/ntfy" -c conda-forge ntfy ||
    echo "ntfy cannot be installed here. The test with it will fail."
  if [ -x /usr/lib/dovecot/submission ]; then return; fi
  if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
    # Debian would start a server that listens on all addresses. The test starts its own.
    mkdir -p /etc/systemd/system
    for unit in dovecot.service dovecot.socket; do ln -sf /dev/null "/etc/systemd/system/$unit"; done
    apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends \
      dovecot-submissiond >/dev/null && return
  fi
  echo "Dovecot cannot be installed here. The test with it will fail."
}

install_monitors() { # for the tests with real monitors; needs Debian and root
  local program missing=()
  for program in prometheus prometheus-alertmanager prometheus-blackbox-exporter; do
    [ -x "/usr/bin/$program" ] || missing+=("$program")
  done
  if [ ${#missing[@]} = 0 ]; then return; fi
  if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
    # Debian would start servers that listen on all addresses. The tests start their own.
    mkdir -p /etc/systemd/system
    for program in "${missing[@]}"; do ln -sf /dev/null "/etc/systemd/system/$program.service"; done
    apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends \
      "${missing[@]}" >/dev/null && return
  fi
  echo "${missing[*]} cannot be installed here. The tests with them will fail."
}

install_chromium() { # for the tests about the page; needs Debian and root
  if [ -x /usr/bin/chromium ] && [ -x /usr/bin/chromedriver ]; then return; fi
  if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
    apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends \
      chromium chromium-driver >/dev/null && return
  fi
  echo "Chromium cannot be installed here. The tests about the page will fail."
}

install_clients() { # for the test with real clients; needs Debian and root
  local missing=()
  /usr/bin/python3 -c 'import requests' 2>/dev/null || missing+=(python3-requests)
  command -v javac >/dev/null || missing+=(default-jdk-headless)
  if [ ${#missing[@]} = 0 ]; then return; fi
  if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
    apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends \
      "${missing[@]}" >/dev/null && return
  fi
  echo "${missing[*]} cannot be installed here. The test with these clients will fail."
}

unpack_edges() { # for the tests with proxies, detectors and a firewall; needs Debian
  # The packages are only unpacked. Their installation would start servers, change the firewall, and register with a vendor.
  local folder=$target/edges entry package
  PATH=$PATH:$folder/usr/bin:$folder/usr/sbin
  for entry in caddy:caddy nginx:nginx crowdsec:crowdsec fail2ban-server:fail2ban nft:nftables; do
    package=${entry#*:}
    command -v "${entry%:*}" >/dev/null || (
      mkdir -p "$folder" && cd "$folder" &&
        { apt-get download -qq "$package" || { apt-get update -qq && apt-get download -qq "$package"; }; } &&
        dpkg-deb --extract "$package"_*.deb . && rm "$package"_*.deb
    ) || echo "$package cannot be downloaded here. The test with it will fail."
  done
  nft --version >/dev/null 2>&1 || apt-get install -y -qq --no-install-recommends libnftables1 >/dev/null ||
    echo "The library of nftables cannot be installed here. The test with it will fail."
}

try_new_scenario() { # a scenario from the template must work unchanged, in this workspace and outside of it
  local tests
  remove_tried_scenario
  scripts/new-scenario.sh "$tried" "$target" >/dev/null &&
    (cd "$target/$tried" && cargo metadata --locked --format-version 1 >/dev/null) &&
    cp Cargo.lock "$target/Cargo.lock.before" &&
    scripts/new-scenario.sh "$tried" >/dev/null &&
    tests=$(cargo test --workspace --lib --bins --no-run --message-format=json-render-diagnostics |
      sed -n "s/.*\"name\":\"${tried//-/_}\".*\"executable\":\"\([^\"]*\)\".*/\1/p") &&
    (cd "scenarios/$tried" && "$tests") &&
    remove_tried_scenario
}

try_skeleton() { # the Dockerfile begins with it
  local folder status=0
  folder=$(mktemp -d)
  scripts/skeleton.sh "$folder" &&
    cargo metadata --no-deps --locked --format-version 1 --manifest-path "$folder/Cargo.toml" >/dev/null || status=$?
  rm -rf "$folder"
  return "$status"
}

# Compile our crates as quickly as possible: a panic still says its place.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0
# Clippy compiles here, instead of rustc. With `cargo clippy`, all dependencies would be compiled a second time.
export RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings

stage "format" cargo fmt --all --check
stage "lints of JavaScript, Python and shell" scripts/lint/run.sh
stage "the modules of the page" node --test state-service/tests/page/*.test.js
stage "the workspace without its code" try_skeleton
stage "lints and build" cargo build --locked --workspace --all-targets
# Many of these tests wait for a server or a timeout, so one thread for each core would leave the cores idle half of the time.
threads=${RUST_TEST_THREADS:-$((2 * $(getconf _NPROCESSORS_ONLN)))}
stage "unit, property and golden tests" env RUST_TEST_THREADS="$threads" cargo test --locked --workspace --lib --bins "${without_servers[@]}"
stage "Prometheus and Alertmanager for some tests" install_monitors
if [ "$all" != all ]; then
  stage "a test for each promise, on real servers" test_promises
  exit
fi
PROMTOOL=$(scripts/promtool.sh)
export PROMTOOL
stage "alert rules" "$PROMTOOL" test rules examples/monitoring/alerts.test.yml
stage "the linters' own tests" scripts/lint/test.sh
stage "agents that fail, with 100 seeds" env FLEET_SEEDS=100 cargo test --locked --workspace --lib agents::tests::faulty
stage "doc tests" cargo test --locked --workspace --doc
stage "a new scenario" try_new_scenario
stage "the test servers' own tests" cargo test --locked --workspace "${of_servers[@]}"
stage "Postfix for a test" install_postfix
stage "Dovecot and ntfy for two tests" install_receivers
stage "Chromium for some tests" install_chromium
stage "Python requests and Java for a test" install_clients
stage "Caddy, nginx, CrowdSec, fail2ban and nftables" unpack_edges
stage "all end-to-end tests, on real servers" "$target/debug/test-servers" exec -- cargo test --locked --workspace "${end_to_end[@]}"
stage "a test for each promise, on Kafka 3.7" test_promises_on_older_kafka
if [ "$(uname -sm)" = "Linux x86_64" ]; then
  stage "instructions of a report" env -u RUSTC_WORKSPACE_WRAPPER scripts/instructions.sh
else
  printf '\ninstructions are not counted: what is accepted was counted on Linux x86_64\n'
fi
stage "a cluster that is broken at random for 3 minutes" "$target/debug/soak" --minutes 3
# The stages above select the whole workspace, whose tests turn on more features of dependencies than users get.
stage "the programs, as make demo builds them" cargo build --locked -p demo -p state-service -p notifier -p agent-sim \
  --no-default-features --features state-service/site-attack
