#!/usr/bin/env bash
# Tests run.sh: good files pass, and each kind of error is found.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir -p tests state-service
cp -R "$here/../../state-service/page" state-service

expect() { # arguments: a text in the output, the name of a file, and its content
  local output status=0 wanted=1
  printf '%b\n' "$3" >"$2"
  output=$("$here/run.sh" "$2" 2>&1) || status=1
  if [ "$1" = "files pass" ]; then wanted=0; fi
  if [[ $status != "$wanted" || $output != *"$1"* ]]; then
    printf '%s: expected "%s", but got:\n%s\n' "$2" "$1" "$output" >&2
    exit 1
  fi
}

expect "files pass" good.sh '#!/bin/sh\necho good'
expect SC2086 no-extension "#!/usr/bin/env bash\nrm \$1"
expect "files pass" good.js '/** @param {number} n */\nexport const twice = (n) => 2 * n;'
expect "files pass" state-service/page/imports-exempt.js 'export * from "./show.js";'
expect TS7006 untyped.js 'export const twice = (n) => 2 * n;'
expect "files pass" tests/untyped.js 'export const twice = (n) => 2 * n;'
expect no-unused-vars tests/unused.js 'const unused = process.argv;'
expect "files pass" good.py 'def twice(n: int) -> int:\n    return 2 * n'
expect no-untyped-def untyped.py 'def twice(n):\n    return 2 * n'
expect "files pass" tests/untyped.py 'def twice(n):\n    return 2 * n'
expect F401 tests/unused.py 'import os'
if GIT_DIR=$work "$here/run.sh" 2>/dev/null; then echo "run.sh passes without a list of files" >&2 && exit 1; fi
echo "the linters find what they should"
