#!/usr/bin/env bash
# Measures the page with 100,000 objects, of which 1,000 are attacked: the time until the first screen and until a
# transition shows, and the page's memory during an hour of storm.
#
#   scripts/page-storm.sh [MINUTES] [--release]    sends the events of the hour within MINUTES
set -euo pipefail
cd "$(dirname "$0")/.."

PATH=$PATH:$(scripts/unpack.sh chromium chromedriver)
export STORM_MINUTES=${1:-60}
flags=(--locked --workspace "${@:2}")
cargo build "${flags[@]}" --bins
cargo test "${flags[@]}" --test end_to_end --no-run
cargo run --locked -q "${@:2}" -p test-servers -- exec -- cargo test "${flags[@]}" --test end_to_end -- --ignored --nocapture --test-threads 1 page::storm::
