#!/usr/bin/env bash
# usage: scripts/notices.sh CRATE...
#
# Prints the licences of all third-party code in these programs, for the packages and the images. It takes every licence file
# in the sources of each crate, because some crates bundle C libraries. Needs Debian's /usr/share/common-licenses.
set -euo pipefail
cd "$(dirname "$0")/.."
: "${1:?usage: scripts/notices.sh CRATE...}"

die() { echo "notices: $*" >&2; exit 1; }

declare -A printed
print_once() { # arguments: a title and a file
  local hash
  hash=$(sha256sum <"$2")
  if [ -n "${printed[$hash]:-}" ]; then
    printf '\n--- %s: the same text as %s\n' "$1" "${printed[$hash]}"
  else
    printed[$hash]=$1
    printf '\n--- %s\n\n' "$1"
    cat "$2"
  fi
}

host=$(rustc -vV | sed -n 's/^host: //p')
manifests=$(cargo metadata --locked --filter-platform "$host" --format-version 1 | grep -o '"manifest_path":"[^"]*"' | cut -d '"' -f 4)
# Our own crates have a path after their version.
crates=$(cargo tree --locked --edges normal,no-proc-macro --prefix none --format '{p}|{l}|{r}|' "${@/#/--package=}" |
  grep -v -e ' (/' -e '^$' | cut -d '|' -f 1-3 | sort -u)

cat <<'END'
Third-party software in shared-state

The programs contain the Rust crates below, unmodified. `cargo vendor` in the sources of shared-state fetches their source code.
RocksDB and Zstandard offer a choice of licences. We use RocksDB under Apache-2.0, and Zstandard under BSD-3-Clause.
END
while IFS='|' read -r crate licence repository; do
  manifest=$(grep -m 1 -F "/${crate/ v/-}/Cargo.toml" <<<"$manifests") || die "cargo has no sources of $crate"
  folder=${manifest%/*}
  printf '\n=== %s (%s) %s\n' "$crate" "$licence" "$repository"
  mapfile -t files < <(find "$folder" -type f -regextype posix-extended \
    -iregex '.*/((un)?licen[cs]e|copying|copyright|notice)[^/]*' ! -name '*.rs' -printf '%P\n' |
    grep -vE '(^|/)(contrib|debian|examples|packaging|programs|tests)/' | sort)
  for file in "${files[@]}"; do
    case $file in
      # The licences that we do not choose.
      rocksdb/COPYING | rocksdb/*/COPYING.*GPL* | zstd/COPYING) ;;
      *) print_once "$crate, $file" "$folder/$file" ;;
    esac
  done
  # Some crates are published without their licence file.
  case ${#files[@]}:$licence in
    0:*Apache-2.0*) standard=Apache-2.0 ;;
    0:*) die "$crate has no licence file: add a case for $licence" ;;
    *) continue ;;
  esac
  print_once "$standard" "/usr/share/common-licenses/$standard"
done <<<"$crates"

printf "\n=== Rust's standard library, and OpenSSL (Apache-2.0)\n"
print_once Apache-2.0 /usr/share/common-licenses/Apache-2.0
printf '\n=== libcurl, only in builds with the downloaded librdkafka\n'
print_once curl /usr/share/doc/curl/copyright
