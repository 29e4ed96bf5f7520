#!/usr/bin/env bash
# Creates the pictures in docs/guides/page.md: the real page in Chromium, with real servers. Needs chromium and chromium-driver.
# The pictures have the font of the package fonts-inter, if it is installed.
set -euo pipefail
cd "$(dirname "$0")/.."

[ -x /usr/bin/chromedriver ] || { echo "install it first: apt-get install chromium chromium-driver" >&2; exit 1; }
PICTURES=$(mktemp -d)
export PICTURES
trap 'rm -rf "$PICTURES"' EXIT

# Compile first. Otherwise, the servers wait while the test compiles all programs.
cargo build --locked --workspace --bins
cargo test --locked --workspace --test end_to_end --no-run
cargo run --locked -q -p test-servers -- exec -- cargo test --locked --workspace --test end_to_end -- --ignored page::pictures::
for picture in "$PICTURES"/*.base64; do
  base64 -d "$picture" > "docs/pictures/$(basename "$picture" .base64)"
done
