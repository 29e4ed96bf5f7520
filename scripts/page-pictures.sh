#!/usr/bin/env bash
# Creates the pictures in docs/guides/page.md: the real page in Chromium, with real servers.
# The pictures have the font of the package fonts-inter, if it is installed.
set -euo pipefail
cd "$(dirname "$0")/.."

PATH=$PATH:$(scripts/unpack.sh chromium chromedriver)
PICTURES=$(mktemp -d)
export PICTURES
trap 'rm -rf "$PICTURES"' EXIT

# Compile first. Otherwise, the servers wait while the test compiles all programs.
cargo build --locked --workspace --bins
cargo test --locked --workspace --test end_to_end --no-run
cargo run --locked -q -p test-servers -- exec -- cargo test --locked --workspace --test end_to_end -- --ignored page::pictures:: page::team_pictures::
# The manual does not show these.
rm "$PICTURES"/page-{nobody,maintenance,silences,ban,released}-phone.png.base64
for picture in "$PICTURES"/*.base64; do
  base64 -d "$picture" > "docs/pictures/$(basename "$picture" .base64)"
done
