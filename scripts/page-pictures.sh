#!/usr/bin/env bash
# Creates the pictures in docs/guides/page.md: the real page in Chromium, with real servers.
# The pictures have the font Inter only if the packages chromium and fonts-inter are installed.
set -euo pipefail
cd "$(dirname "$0")/.."

PATH=$PATH:$(scripts/unpack.sh chromium chromedriver)
target=$(cargo metadata --no-deps --locked --format-version 1 | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
PICTURES=$(mktemp -d)
export PICTURES
trap 'rm -rf "$PICTURES"' EXIT

# Compile first. Otherwise, the servers wait while the test compiles all programs.
cargo build --locked --workspace --bins
cargo test --locked --workspace --test end_to_end --no-run
"$target/debug/test-servers" exec -- cargo test --locked --workspace --test end_to_end -- --test-threads=1 --ignored page::pictures:: page::team_pictures::
# The manual does not show these.
rm "$PICTURES"/page-{nobody,maintenance,silences,ban,released}-phone.png.base64
for picture in "$PICTURES"/*.base64; do
  base64 -d "$picture" > "docs/pictures/$(basename "$picture" .base64)"
done
