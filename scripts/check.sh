#!/usr/bin/env bash
# Checks one crate: format, lints and tests. The tests of the crate e2e need real servers, which are started for them.
set -euo pipefail
cd "$(dirname "$0")/.."

crates=$(cargo metadata --no-deps --locked --format-version 1 | grep -o '"name":"[^"]*","version":"[^"]*","id":"path' | cut -d '"' -f 4 | sort | xargs)
if [ $# != 1 ] || [[ " $crates " != *" $1 "* ]]; then
  echo "usage: make check CRATE=NAME, where NAME is one of: $crates" >&2
  exit 2
fi
cargo fmt --check -p "$1"
cargo clippy --locked --all-targets -p "$1" -- -D warnings
if [ "$1" = e2e ]; then
  PATH=$PATH:$(scripts/unpack.sh)
  cargo run --locked -q -p test-servers -- exec -- cargo test --locked -p e2e --lib --test '*'
else
  cargo test --locked -p "$1"
fi
