#!/usr/bin/env bash
# Builds the programs and runs the demo: real servers, two instances and a simulated attack.
set -euo pipefail
cd "$(dirname "$0")/.."
echo "demo: building the programs; the first time, some minutes" >&2
# These programs are run, but not worked on. So compile our crates as quickly as their dependencies.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0
export CARGO_PROFILE_DEV_DEBUG_ASSERTIONS=false CARGO_PROFILE_DEV_OVERFLOW_CHECKS=false
cargo build --locked -p demo -p state-service -p notifier -p agent-sim
target=$(cargo metadata --no-deps --locked --format-version 1 | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
exec "$target/debug/demo" "$@"
