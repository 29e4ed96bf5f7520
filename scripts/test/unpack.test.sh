#!/usr/bin/env bash
# Tests how unpack.sh finds installed programs on a machine without apt.
set -euo pipefail
unpack=$(cd "$(dirname "$0")/.." && pwd)/unpack.sh
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/bin"
for program in bash cat chmod cksum grep mkdir rm sed; do ln -s "$(command -v $program)" "$work/bin"; done

add_program() { printf '#!/bin/sh\necho %s\n' "$2" >"$work/bin/$1" && chmod +x "$work/bin/$1"; }

expect_missing() {
  local missing
  missing=$(PATH=$work/bin XDG_CACHE_HOME=$work "$unpack" chromium chromedriver prometheus-alertmanager 2>/dev/null | sed 1d) || true
  if [ "$missing" != "$*" ]; then echo "expected to miss \"$*\", but missed \"$missing\"" >&2 && exit 1; fi
}

expect_missing chromium chromedriver prometheus-alertmanager
add_program alertmanager "alertmanager, version 0.28.1"
add_program chromedriver "ChromeDriver 100.0.1.2"
add_program chromium "Chromium 100.0.1.2 snap"
add_program google-chrome "Google Chrome 101.0.1.2"
expect_missing chromium chromedriver
add_program google-chrome "Google Chrome 100.0.3.4"
expect_missing
"$work/shared-state/debian/usr/launchers/chromium" | grep -q "Google Chrome"
echo "installed tools are found under their other names"
