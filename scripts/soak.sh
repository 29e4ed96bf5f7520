#!/usr/bin/env bash
# Builds the programs and runs a soak, which breaks a cluster on purpose, and checks that nothing was lost, repeated or
# wrong.
set -euo pipefail
cd "$(dirname "$0")/.."
echo "soak: building the programs; the first time, some minutes" >&2
cargo build --locked -p soak -p state-service -p notifier
target=$(cargo metadata --no-deps --locked --format-version 1 | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
exec "$target/debug/soak" "$@"
