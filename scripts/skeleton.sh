#!/usr/bin/env bash
# usage: scripts/skeleton.sh FOLDER
#
# Copies the workspace without its code into FOLDER: every manifest, and an empty file where cargo expects a program or a
# library. The Dockerfile compiles the dependencies there.
set -euo pipefail
mkdir -p "${1:?usage: scripts/skeleton.sh FOLDER}"
skeleton=$(cd "$1" && pwd)
cd "$(dirname "$0")/.."

files() { find . -name target -prune -o \( "$@" \) -print; }
empty() { mkdir -p "$skeleton/${1%/*}" && echo 'fn main() {}' >"$skeleton/$1"; }

cp Cargo.lock Cargo.toml "$skeleton"
files -path '*/src/lib.rs' -o -path '*/src/main.rs' -o -path '*/src/bin/*.rs' -o -path '*/benches/*.rs' |
  while read -r file; do empty "$file"; done
files -path './*/Cargo.toml' | while read -r manifest; do
  # Cargo refuses a crate without any target, and some crates have only tests.
  [ -d "$skeleton/${manifest%/*}/src" ] || empty "${manifest%/*}/src/lib.rs"
  cp "$manifest" "$skeleton/$manifest"
done
