#!/usr/bin/env bash
# Checks a change, with the fastest checks first. Stops at the first one that fails, and then prints how long each took.
#
#   scripts/test.sh        format, lints, unit and doc tests, and an end-to-end test for each promise of
#                          docs/explanations/reliability.md, the page, the list for firewalls and the tutorial
#   scripts/test.sh all    also every other end-to-end test, the test servers' own tests, the promises on an older Kafka and with
#                          the libraries for production, counted instructions, and random faults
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

cores=$(getconf _NPROCESSORS_ONLN)

# Many unit tests wait for a timeout, and cargo runs one program at a time. So a second cargo fills the idle cores.
test_without_servers() (
  export RUST_TEST_THREADS=${RUST_TEST_THREADS:-$((2 * cores))}
  repeated=() status=0 log=$target/integration-tests.log
  if [ "$all" != all ]; then
    # The crates tests/*-release have copies of the example scenarios, whose property tests repeat those of the originals.
    repeated=(--skip={template::tests::the_majority,link_health::tests::the_median,threat_level::tests::the_mean}_decides_in_random_histories)
    # The twin tests also run `verify` on random histories.
    repeated+=(--skip=what_{checks_and_forgetting_publish,a_majority_publishes,a_scenario_that_looks_at_the_time_publishes,mutes_and_withdrawals_publish}_is_right)
  fi
  { cargo test --locked --workspace "${without_servers[@]}" -- "${repeated[@]}" && cargo test --locked --workspace --doc; } >"$log" 2>&1 &
  cargo test --locked --workspace --lib --bins -- "${repeated[@]}" || status=$?
  wait $! || status=$?
  cat "$log"
  return "$status"
)

# The manual names a test for each promise.
mapfile -t promises < <(sed -n '/^## What is guaranteed/,/^## How/p' docs/explanations/reliability.md | grep -o '`[a-z_]*::[a-z0-9_:]*`' | tr -d '`' | sort -u)
smoke_tests=(
  page::units::a_latency_has_its_unit_and_a_verdict_its_reason
  bans::a_new_protected_network_leaves_the_list_and_a_route_gets_the_bans
  tutorial::the_commands_of_the_tutorial_print_what_it_shows
)
test_promises() { # arguments: further tests
  local known unknown
  known=$(cargo test --locked --workspace --test=end_to_end -- --list | sed -n 's/: test$//p')
  unknown=$(printf '%s\n' "${promises[@]}" "$@" | grep -vxF "$known") && { echo "docs/explanations/reliability.md or this script names a test that does not exist: $unknown"; return 1; }
  # These tests wait for a third of their time.
  RUST_TEST_THREADS=${RUST_TEST_THREADS:-$((3 * cores / 2))} \
    "$target/debug/test-servers" exec -- cargo test --locked --workspace --test=end_to_end -- --exact "${promises[@]}" "$@"
}

test_promises_on_older_kafka() (
  # Servers that the environment names would have another version.
  unset KAFKA_BOOTSTRAP SCHEMA_REGISTRY_URL
  export TEST_SERVERS_KAFKA=3.7
  test_promises
)

test_promises_with_compiled_libraries() (
  if grep -q ROCKSDB_STATIC .cargo/config.toml; then echo "all stages have used them" && return; fi
  # With the same flags for rustc, only the crates that depend on the libraries are compiled again.
  flags=$(sed '/^$/q' .cargo/config.toml)
  trap scripts/setup.sh EXIT
  ROCKSDB_COMPILE=1 scripts/setup.sh && echo "$flags" >>.cargo/config.toml &&
    cargo build --locked --workspace --bins &&
    ! ldd "$target/debug/state-service" | grep -E 'librocksdb|librdkafka' &&
    test_promises
)

unpack() { PATH=$PATH:$(scripts/unpack.sh "$@"); }

fetch_ntfy() { # Debian 12 has no package of it
  PATH=$PATH:$target/ntfy/bin
  command -v ntfy >/dev/null || micromamba create -y -q -p "$target/ntfy" -c conda-forge ntfy ||
    echo "ntfy cannot be installed here. The test with it will fail."
}

check_notices() { scripts/notices.sh state-service notifier agent-sim | grep 'GNU LESSER GENERAL PUBLIC LICENSE'; }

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
stage "unit, property, golden and doc tests" test_without_servers
stage "Prometheus, Alertmanager and Chromium" unpack prometheus{,-alertmanager,-blackbox-exporter} promtool chromium chromedriver
if [ "$all" != all ]; then
  stage "promises, page, list and tutorial, on real servers" test_promises "${smoke_tests[@]}"
  exit
fi
stage "alert rules" promtool test rules examples/monitoring/alerts.test.yml
stage "licences of dependencies" check_notices
stage "the linters' own tests" scripts/lint/test.sh
stage "agents that fail, with 100 seeds" env FLEET_SEEDS=100 cargo test --locked --workspace --lib agents::tests::faulty
stage "a new scenario" try_new_scenario
stage "the test servers' own tests" cargo test --locked --workspace "${of_servers[@]}"
stage "mail servers, proxies, detectors and a firewall" unpack postfix saslpasswd2 dovecot caddy nginx crowdsec cscli fail2ban-{client,server} nft \
  modsec-rules-check syslog-ng
stage "ntfy" fetch_ntfy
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
stage "the promises, with the libraries for production" test_promises_with_compiled_libraries
