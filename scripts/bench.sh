#!/usr/bin/env bash
# Builds all programs in release mode, and measures shared-state and Kafka Streams on this machine. The arguments are
# those of `bench run`, unless the first one is another command of bench (check, tune, takeover, document, flame).
set -euo pipefail
cd "$(dirname "$0")/.."

say() { printf 'bench: %s\n' "$*" >&2; }
die() { say "$*"; exit 1; }

command -v mvn >/dev/null || die "Maven is missing, which builds the Kafka Streams peer: install Maven 3.10 and a JDK 25"
case ${1:-run} in
  run | check | tune | takeover | document | flame | help) ;;
  *) set -- run "$@" ;;
esac
if [ $# = 0 ]; then set -- run; fi

# Build the Kafka Streams program again only if one of its source files is newer than its jar.
peer=tests/bench/kafka-streams/target/peer/kafka-streams-peer-0.1.0.jar
if [ ! -f "$peer" ] || [ -n "$(find tests/bench/kafka-streams/src tests/bench/kafka-streams/pom.xml schemas -newer "$peer" -print -quit)" ]; then
  say "building the Kafka Streams peer; the first time, a minute or two"
  (cd tests/bench/kafka-streams && mvn -q -B -DskipTests clean package)
fi

if [ "$1" = flame ]; then
  # perf needs frame pointers to find the callers of a function. So build the programs with them, in a folder of their
  # own.
  export RUSTFLAGS="${RUSTFLAGS:-} -C force-frame-pointers=yes" CFLAGS="${CFLAGS:-} -fno-omit-frame-pointer"
  CARGO_TARGET_DIR=$(cargo metadata --no-deps --locked --format-version 1 | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')/frames
  export CARGO_TARGET_DIR
fi
say "building the programs in release; the first time, ten minutes or more"
# Measure what runs in production.
ROCKSDB_COMPILE=1 scripts/setup.sh servers
cargo build --locked --release -p bench -p state-service -p notifier -p agent-sim
target=$(cargo metadata --no-deps --locked --format-version 1 | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
exec "$target/release/bench" "$@"
