#!/usr/bin/env bash
# Tests stages.sh with the real nextest, and a crate whose tests pass, fail, hang, or need a missing tool.
set -euo pipefail
project=$(cd "$(dirname "$0")/../.." && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
unset CARGO_TARGET_DIR
mkdir src .config
cp "$project/rust-toolchain.toml" .
sed '/overrides/,$d' "$project/.config/nextest.toml" >.config/nextest.toml
cat >>.config/nextest.toml <<'END'
[[profile.default.overrides]]
filter = 'test(hangs)'
slow-timeout = { period = "100ms", terminate-after = 1 }
END
printf '[package]\nname = "sample"\nedition = "2024"\n[workspace]\n' >Cargo.toml
cat >src/lib.rs <<'END'
#[test] fn passes() {}
#[test] fn fails() { panic!("on purpose") }
#[test] fn hangs() { loop { std::thread::park() } }
#[test] fn browses() { panic!("no browser") }
END

expect() { # arguments: commands, their exit code, and texts in their output
  local output text status=0
  output=$(CI='' bash -euo pipefail -c ". '$project/scripts/test/stages.sh'; $1" 2>&1) || status=$?
  for text in "${@:3}"; do
    if [[ $status != "$2" || $output != *"$text"* ]]; then
      printf '%s: expected exit code %s and "%s", but got %s and:\n%s\n' "$1" "$2" "$text" "$status" "$output" >&2
      exit 1
    fi
  done
}

no_browser="note_missing browser 'test(browses)'"
expect "$no_browser; stage a run_tests 'all()'; stage b false" 1 \
  "test: sample fails" "test: sample hangs (timed out)" "stage: b" "1 passed, 2 failed, 1 skipped"
expect "$no_browser; stage a run_tests 'test(/passes|browses/)'; stage_with browser b false" 0 \
  "browses (needs browser)" "stage: b (needs browser)" "1 passed, 0 failed, 1 skipped" "except for the skipped"
expect "kill -HUP \$\$" 1 "ended early"
expect "CI=true; $no_browser" 1 "CI skips no test"
expect "stage a run_tests 'test(misspelt)'" 1 "stage: a"
expect "steps() { false; true; }; required_stage a steps" 1 "stage: a" "ended early"
echo "the summary names what has failed, hung or was skipped"
