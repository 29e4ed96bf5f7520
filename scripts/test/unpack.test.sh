#!/usr/bin/env bash
# Tests how unpack.sh finds installed programs on a machine without apt, and how it unpacks those of a small local repository.
set -euo pipefail
unpack=$(cd "$(dirname "$0")/.." && pwd)/unpack.sh
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/bin"
for program in bash cat chmod cksum grep mkdir rm sed; do ln -s "$(command -v $program)" "$work/bin"; done

add_program() { printf '#!/bin/sh\necho %s\n' "$2" >"$work/bin/$1" && chmod +x "$work/bin/$1"; }

wanted=(chromium chromedriver prometheus-alertmanager)
expect_missing() {
  local missing
  missing=$(PATH=$work/bin XDG_CACHE_HOME=$work "$unpack" "${wanted[@]}" 2>/dev/null | sed 1d) || true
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

add_program nginx "nginx/1.22.1"
wanted=(nginx)
expect_missing
wanted=(nginx modsec-rules-check)
expect_missing nginx modsec-rules-check
add_program modsec-rules-check "usage"
expect_missing
echo "an installed nginx is not given an unpacked module"

command -v apt-get >/dev/null || exit 0
mkdir "$work/repository" "$work/empty"

add_package() { # arguments: its name, its dependencies, and the path and content of its only file
  local folder=$work/packages/$1 file=$work/repository/$1.deb
  mkdir -p "$folder/DEBIAN" "$folder/${3%/*}"
  printf 'Package: %s\nVersion: 1\nArchitecture: all\nMaintainer: test\nDescription: test\n%b' "$1" "${2:+Depends: $2\n}" >"$folder/DEBIAN/control"
  printf '#!/bin/sh\n%s\n' "$4" >"$folder/$3"
  chmod -R 755 "$folder"
  dpkg-deb --root-owner-group --build "$folder" "$file" >/dev/null
  printf '%s\nFilename: ./%s.deb\nSize: %d\nSHA256: %s\n\n' "$(<"$folder/DEBIAN/control")" "$1" "$(wc -c <"$file")" \
    "$(sha256sum <"$file" | cut -c 1-64)" >>"$work/repository/Packages"
}

# shellcheck disable=SC2016
add_package sample-tool "sample-tool-common (= 1)" usr/bin/sample-tool 'exec "${0%/bin/*}/lib/sample-tool/part"'
add_package sample-tool-common "" usr/lib/sample-tool/part "echo it works"
add_package broken-tool "" usr/bin/broken-tool "echo a library is missing >&2; exit 127"
# apt takes the second part of sample-tool as installed.
printf '%s\nStatus: install ok installed\n' "$(<"$work/packages/sample-tool-common/DEBIAN/control")" >"$work/status"
echo "deb [trusted=yes] copy:$work/repository ./" >"$work/sources.list"
cat >"$work/apt.conf" <<END
Dir::Etc::sourcelist "$work/sources.list";
Dir::Etc::sourceparts "$work/empty";
Dir::State::status "$work/status";
END

missing=$(APT_CONFIG=$work/apt.conf XDG_CACHE_HOME=$work "$unpack" sample-tool broken-tool 2>"$work/log" | sed 1d) || true
if [ "$missing" != broken-tool ] || ! grep -q "broken-tool does not start: a library is missing" "$work/log"; then
  echo "expected to miss only broken-tool, but missed \"$missing\": $(<"$work/log")" >&2 && exit 1
fi
"$work/shared-state/debian/usr/launchers/sample-tool" | grep -q "it works"
echo "a tool is unpacked with its installed parts, and one that does not start is named"
