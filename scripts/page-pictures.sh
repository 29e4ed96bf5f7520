#!/usr/bin/env bash
# Creates the pictures in docs/guides/page.md: the real page in Chromium, with real servers.
# The pictures have the font of the package fonts-inter, if it is installed.
set -euo pipefail
cd "$(dirname "$0")/.."

PATH=$PATH:$(scripts/unpack.sh chromium chromedriver)
target=$(cargo metadata --no-deps --locked --format-version 1 | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
PICTURES=$(mktemp -d)
export PICTURES
trap 'rm -rf "$PICTURES"' EXIT

# The launcher of an unpacked Chromium hides the system's fonts, so use a copy of it that does not.
chromium=$(command -v chromium)
if [[ $chromium = */launchers/* ]] && fc-list -q Inter 2>/dev/null; then
  sed 's|FONTCONFIG_FILE=[^ ]*|FONTCONFIG_FILE=/etc/fonts/fonts.conf|' "$chromium" | install -D /dev/stdin "$PICTURES/usr/launchers/chromium"
  PATH=$PICTURES/usr/launchers:$PATH
fi

# Compile first. Otherwise, the servers wait while the test compiles all programs.
cargo build --locked --workspace --bins
cargo test --locked --workspace --test end_to_end --no-run
"$target/debug/test-servers" exec -- cargo test --locked --workspace --test end_to_end -- --test-threads=1 --ignored page::pictures:: page::team_pictures::
# The manual does not show these.
rm "$PICTURES"/page-{nobody,maintenance,silences,ban,released}-phone.png.base64
for picture in "$PICTURES"/*.base64; do
  base64 -d "$picture" > "docs/pictures/$(basename "$picture" .base64)"
done
