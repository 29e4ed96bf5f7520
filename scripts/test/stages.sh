# shellcheck shell=bash
# Runs stages, and prints one summary when the script ends: the times, the slowest tests, and all that was skipped or has failed.

results=$(mktemp -d)
touch "$results"/{stages,tests,skipped,failed}
# Each tool that is missing, with a nextest filter for the tests that need it.
declare -A missing=()

is_ci() { [[ ! ${CI:-false} =~ ^(false|0)$ ]]; }

note_missing() { # arguments: a tool, and a filter for the tests that need it
  missing[$1]=$2
  if is_ci; then
    echo "$1 is missing, and CI skips no test" | tee -a "$results/failed"
  else
    echo "$1 is missing, so the checks that need it are skipped"
  fi
}

# Later stages also run after a failure. Within a stage, the first command that fails ends it.
stage() { # arguments: the name of the stage, and a command
  local start=$SECONDS
  printf '\n=== %s\n' "$1"
  set +e
  (set -e && "${@:2}")
  stage_status=$?
  set -e
  printf '%8d  %s\n' $((SECONDS - start)) "$1" >>"$results/stages"
  if [ "$stage_status" != 0 ]; then echo "stage: $1" >>"$results/failed"; fi
}

required_stage() { # like stage, for one that all later stages need
  stage "$@"
  if [ "$stage_status" != 0 ]; then exit 1; fi
}

stage_with() { # arguments: the tools that the stage needs, separated by spaces, and the arguments of stage
  local tool
  for tool in $1; do
    if [ -n "${missing[$tool]:-}" ]; then
      echo "stage: $2 (needs $tool)" >>"$results/skipped"
      return
    fi
  done
  stage "${@:2}"
}

# Limits the time of checks that nextest does not run. macOS has no `timeout`.
limited() {
  if command -v timeout >/dev/null; then timeout --foreground --verbose --kill-after=30s 20m "$@"; else "$@"; fi
}

# Arguments: a nextest filter, and further flags. RUNNER can name a program that provides servers with `exec`.
run_tests() {
  local filter=$1 tool status=0 report=target/nextest/${NEXTEST_PROFILE:-default}/junit.xml
  shift
  for tool in "${!missing[@]}"; do
    cargo nextest list --cargo-quiet --color=never "$@" -E "($filter) & (${missing[$tool]})" |
      awk -v tool="$tool" '!/:$/ { print $NF " (needs " tool ")" }' >>"$results/skipped"
    filter="($filter) - (${missing[$tool]})"
  done
  rm -f "$report"
  ${RUNNER:+"$RUNNER" exec --} cargo nextest run "$@" -E "$filter" || status=$?
  awk -v tests="$results/tests" -v failed="$results/failed" '
    function attribute(key) { match($0, " " key "=\"[^\"]*"); return substr($0, RSTART + length(key) + 3, RLENGTH - length(key) - 3) }
    /^ *<testcase / { name = attribute("classname") " " attribute("name"); printf "%8d  %s\n", attribute("time"), name >>tests }
    /^ *<(failure|error)[ >]/ { print "test: " name (/type="test timeout"/ ? " (timed out)" : "") >>failed }
  ' "$report"
  return "$status"
}

print_section() { sed "1s/^/\\
$1\\
/"; }

print_summary() {
  local status=$? ran failed
  if [ "$status" != 0 ]; then echo "the run has ended early" >>"$results/failed"; fi
  sort -rn "$results/tests" | sed -n 1,10p | print_section " seconds  slowest tests"
  { cat "$results/stages" && printf '%8d  total\n' "$SECONDS"; } | print_section " seconds  stage"
  sed 's/^/  /' "$results/skipped" | print_section "SKIPPED"
  sed 's/^/  /' "$results/failed" | print_section "FAILED"
  ran=$(wc -l <"$results/tests")
  failed=$(grep -c '^test: ' "$results/failed") || true
  printf '\ntests: %d passed, %d failed, %d skipped\n' $((ran - failed)) "$failed" "$(grep -vc '^stage: ' "$results/skipped")"
  if [ -s "$results/failed" ]; then
    echo "FAILED"
    status=1
  elif [ -s "$results/skipped" ]; then
    echo "passed, except for the skipped checks above"
  else
    echo "all stages passed"
  fi
  rm -rf "$results"
  exit "$status"
}
trap print_summary EXIT
trap 'exit 130' HUP INT TERM
