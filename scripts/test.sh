#!/usr/bin/env bash
# Runs the stages of a test target, and prints one summary. tests/README.md says what each target checks.
#
#   scripts/test.sh               make test
#   scripts/test.sh operations    make test-operations
#   scripts/test.sh area NAME     make test-area AREA=NAME
#   scripts/test.sh all           make test-all
set -euo pipefail
cd "$(dirname "$0")/.."
if [ "${BASH_VERSINFO[0]}" -lt 4 ]; then echo "this needs bash 4 or later; on macOS: brew install bash" >&2; exit 1; fi

scope=${1:-quick} area=${2:-}
# Each folder of end-to-end tests is an area. `units` has the slow unit tests, which the first two targets leave out.
areas="$(cd tests/e2e/tests/end_to_end && printf '%s ' */ | tr -d /)units"
case $scope in
  quick) setup=(servers runner) ;;
  operations) setup=(servers runner valgrind) ;;
  area)
    [[ " $areas " = *" $area "* ]] || { echo "set AREA to one of: $areas" >&2 && exit 2; }
    setup=(servers tests) ;;
  all) setup=(servers tests) ;;
  *) echo "usage: scripts/test.sh [operations | area NAME | all]" >&2 && exit 2 ;;
esac

. scripts/test/stages.sh
. scripts/test/tools.sh

# Name missing tools before anything is compiled. On some machines, the set-up compiles RocksDB.
scripts/setup.sh packages-only "${setup[@]}"
provide_tools "$scope" "$area"
if is_ci && [ ${#missing[@]} != 0 ]; then exit 1; fi
scripts/setup.sh
printf '%8d  set-up\n' "$SECONDS" >>"$results/stages"

target=$(cargo metadata --no-deps --locked --format-version 1 | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
cores=$(getconf _NPROCESSORS_ONLN)

# Compile our crates as quickly as possible: a panic still says its place.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0
# Clippy compiles here, instead of rustc. With `cargo clippy`, all dependencies would be compiled a second time.
export RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings
# Let each stage select the same crates. Another selection has other features, and cargo would compile dependencies again.
# `microbench` would add those of criterion, so it has a stage of its own.
workspace=(--locked --workspace --exclude=microbench)
targets=(--lib --bins --tests --benches)
# `make test` leaves out these crates, which are not a part of the product. They turn on no feature that the others lack.
later_crates=(bench soak 'release-*')
if [ "$scope" = quick ]; then
  workspace+=("${later_crates[@]/#/--exclude=}")
  # The program of each example contains a whole service. No test of `make test` starts one, so it only checks their code
  # (tests/e2e/tests/end_to_end/example_programs.rs). `--benches` selects end_to_end: beside `--tests`, cargo would ignore `--test`.
  targets=(--lib --bin={state-service,notifier,agent-sim,demo,installer,test-servers} --tests --benches)
fi
export E2E_SKIP_BUILD=1

# ---- Which tests a stage runs, as nextest filters. `make test-all` also runs all that these leave out.

# The manual names a test for each guarantee.
mapfile -t named < <(sed -n '/^## What is guaranteed/,/^## How/p' docs/explanations/reliability.md | tr '`' '\n' | grep -x '[a-z_]*::[a-z0-9_:]*')
named+=(
  page::calm::the_page_is_not_calm_when_nothing_is
  page::units::a_latency_has_its_unit_and_a_verdict_its_reason
  integrations::bans::a_new_protected_network_leaves_the_list_and_a_route_gets_the_bans
  deployment::tutorial::the_readme_and_then_the_tutorial_print_what_they_show
  deployment::tutorial::the_rule_file_of_the_readme_is_enough_for_its_example
)
guarantees="($(printf 'test(=%s) | ' "${named[@]}")none())"
# These need a browser or Prometheus, so `make test-operations` runs them.
with_other_tools='test(/^(page|integrations::recipes)::/)'
of_later_crates="$(printf 'package(%s) | ' "${later_crates[@]}")none()"
of_servers='package(faults) & test(/^tests::/) | package(test-servers) & (kind(test) | test(/^registry::/))'
# The crate in tests/releases has copies of the example scenarios, whose property tests repeat those of the originals.
repeated='package(release-*) & test(/_decides_in_random_histories$/)'

# Some unit tests wait for a mock of Kafka. With more threads than cores, other tests run during these waits.
unit_tests() { NEXTEST_TEST_THREADS=${RUST_TEST_THREADS:-$((${2:-3} * cores))} run_tests "($1) - binary(end_to_end)" "${workspace[@]}"; }

end_to_end_tests() { # arguments: a filter, and further flags
  # These tests wait for a third of their time. All share one broker, which limits their number.
  export NEXTEST_TEST_THREADS=${RUST_TEST_THREADS:-$((cores < 8 ? 3 * cores / 2 : 12))}
  RUNNER=$target/debug/test-servers run_tests "$@" "${workspace[@]}" --test=end_to_end
}

test_guarantees() { # argument: a filter that selects some of them
  local known
  known=$(cargo test "${workspace[@]}" --test=end_to_end -- --list | sed -n 's/: test$//p')
  if printf '%s\n' "${named[@]}" | grep -vxF "$known"; then
    echo "docs/explanations/reliability.md or this script names the tests above, which do not exist" && return 1
  fi
  end_to_end_tests "$guarantees & ($1)"
}

test_guarantees_on_older_kafka() {
  # Servers that the environment names would have another version.
  unset KAFKA_BOOTSTRAP SCHEMA_REGISTRY_URL
  TEST_SERVERS_KAFKA=3.7 test_guarantees 'all()'
}

test_guarantees_with_compiled_libraries() {
  local flags
  if grep -q ROCKSDB_STATIC .cargo/config.toml; then echo "all stages have used them" && return; fi
  # With the same flags for rustc, only the crates that depend on the libraries are compiled again.
  flags=$(sed '/^$/q' .cargo/config.toml)
  trap scripts/setup.sh EXIT
  ROCKSDB_COMPILE=1 scripts/setup.sh
  echo "$flags" >>.cargo/config.toml
  cargo build "${workspace[@]}" --bin={state-service,notifier,agent-sim,test-servers} --test=end_to_end
  if ldd "$target/debug/state-service" | grep -E 'librocksdb|librdkafka'; then return 1; fi
  test_guarantees 'all()'
}

test_operations() { # argument: a filter, in which `default()` is the selection of this profile in .config/nextest.toml
  export NEXTEST_PROFILE=operations
  end_to_end_tests "$1" --ignore-default-filter
}

test_slow_units() { unit_tests "$of_servers | $repeated" 1; }

test_area() {
  if [ "$area" = units ]; then test_slow_units; else end_to_end_tests "test(/^$area::/)"; fi
}

test_fleets() { FLEET_SEEDS=100 unit_tests 'test(health::tests::faulty)'; }

check_notices() {
  scripts/notices.sh state-service notifier agent-sim >"$results/NOTICES"
  grep 'We use RocksDB under Apache-2.0' "$results/NOTICES"
  if grep -E 'GNU (LESSER )?GENERAL PUBLIC LICENSE|Mozilla Public License' "$results/NOTICES"; then return 1; fi
}

try_new_scenario() { # a scenario from the template must work unchanged, in this workspace and outside of it
  cp Cargo.lock "$target/Cargo.lock.before"
  trap 'rm -rf {scenarios,"$target"}/tried-scenario; mv "$target/Cargo.lock.before" Cargo.lock' EXIT
  scripts/new-scenario.sh tried-scenario "$target" >/dev/null
  (cd "$target/tried-scenario" && cargo metadata --locked --format-version 1 >/dev/null)
  scripts/new-scenario.sh tried-scenario >/dev/null
  cargo build "${workspace[@]}" --bins
  unit_tests 'package(tried-scenario)'
}

try_skeleton() { # the Dockerfile begins with it
  scripts/skeleton.sh "$results/skeleton"
  cargo metadata --no-deps --locked --format-version 1 --manifest-path "$results/skeleton/Cargo.toml" >/dev/null
}

try_packages() {
  rm -rf "$target/debian"
  env -u RUSTC_WORKSPACE_WRAPPER scripts/package.sh "$target/debug"
  limited "$target/debug/test-servers" exec -- scripts/try-packages.sh
}

soak_beside_last_release() {
  local program=$cache/state-service-$last_release sources=$results/release
  if ! "$program" --version 2>/dev/null; then
    git archive --prefix=release/ "$last_release" | tar -x -C "$results"
    "$sources/scripts/setup.sh"
    (cd "$sources" && RUSTC_WORKSPACE_WRAPPER='' cargo build --locked -p state-service --target-dir target)
    cp "$sources/target/debug/state-service" "$program"
  fi
  limited "$target/debug/soak" --minutes 1 --beside "$program"
}

if [ "$scope" = area ]; then
  required_stage "lints and build" cargo build "${workspace[@]}" "${targets[@]}" --keep-going
  stage "the area $area" test_area
  exit 0
fi
if [ "$scope" != operations ]; then stage "format" cargo fmt --all --check; fi
if [ "$scope" != quick ]; then
  stage_with "git-clone shellcheck" "lints of shell" scripts/lint/run.sh --only shell
  stage_with "git-clone node npm" "lints of JavaScript" scripts/lint/run.sh --only javascript
  stage_with "git-clone python3" "lints of Python" scripts/lint/run.sh --only python
  stage_with actionlint "lints of the workflow" actionlint {.,scenarios/template/project}/.github/workflows/*.yml
  stage_with node "the modules of the page" limited node --test state-service/tests/page/*.test.js
  stage "the workspace without its code" try_skeleton
fi
required_stage "lints and build" cargo build "${workspace[@]}" "${targets[@]}" --keep-going
if [ "$scope" != operations ]; then
  stage "unit, property and golden tests" unit_tests "not ($of_servers | $repeated | $of_later_crates)"
  stage "doc tests" limited cargo test "${workspace[@]}" --doc --no-fail-fast --quiet
  stage "guarantees, list, README and tutorial, on real servers" test_guarantees "not $with_other_tools"
fi
if [ "$scope" = quick ]; then exit 0; fi
stage "unit tests of the bench, the soak and the programs of release 0.10" unit_tests "($of_later_crates) - ($repeated)"
stage "page, monitors, snapshots, services, watchdog, registries, installation and manifests, on real servers" \
  test_operations "$guarantees & $with_other_tools | default()"
stage "lints of the benchmarks" cargo check --locked -p microbench --benches
stage_with valgrind "instructions of a report" env -u RUSTC_WORKSPACE_WRAPPER scripts/instructions.sh
stage "what up.sh says after a failed step" scripts/test/up.test.sh
stage "the URL that a new project gets" scripts/test/repository-url.test.sh
stage "the steps that publish a release" scripts/test/publish.test.sh
stage "the summary's own tests" limited scripts/test/stages.test.sh
stage "the search for tools, and their unpacking" scripts/test/unpack.test.sh
if [ "$scope" = operations ]; then exit 0; fi

stage_with promtool "alert rules" promtool test rules examples/monitoring/alerts.test.yml
stage "licences of dependencies" check_notices
stage_with "shellcheck node npm python3" "the linters' own tests" scripts/lint/test.sh
stage "the test servers' own tests, and further property tests" test_slow_units
stage "agents that fail, with 100 seeds" test_fleets
stage "a new scenario" try_new_scenario
stage "all other end-to-end tests" test_operations "not ($guarantees | default())"
stage "the guarantees, on Kafka 3.7" test_guarantees_on_older_kafka
stage "a cluster that is broken at random for 3 minutes" limited "$target/debug/soak" --minutes 3
stage "the same for 1 minute, with a source topic" limited "$target/debug/soak" --minutes 1 --source-topic
stage_with git-history "the same for 1 minute, beside the last release" soak_beside_last_release
stage "mail, pager and page under random faults for 3 minutes" limited "$target/debug/soak" --chain --minutes 3
stage_with "root debootstrap dpkg-shlibdeps patchelf systemd-analyze" "the Debian packages" try_packages
stage "the documentation of the crates" env -u RUSTC_WORKSPACE_WRAPPER RUSTDOCFLAGS=-Dwarnings cargo doc "${workspace[@]}" --no-deps --lib --keep-going
# The stages above select the whole workspace, whose tests turn on more features of dependencies than users get.
stage "the programs, as make demo builds them" cargo build --locked -p demo -p state-service -p notifier -p agent-sim
stage "the guarantees, with the libraries for production" test_guarantees_with_compiled_libraries
