#!/usr/bin/env bash
# Counts the instructions for processing a report, with callgrind. Fails if a count differs by more than 5% from the
# accepted one. A lower count must be accepted too, because otherwise a later increase would not be noticed.
# `scripts/instructions.sh --accept` accepts the new counts.
set -euo pipefail
cd "$(dirname "$0")/.."
accepted=tests/microbench/benches/instructions.tsv
# Each entry has a case, and a function whose instructions are counted.
counts=({10-agents,signed,1000-agents,file}:{process,cut} {same-schema,appended-field,missing-field}:decode)
command -v valgrind >/dev/null || { echo 'valgrind is missing: install the package valgrind' >&2; exit 1; }

binary=$(cargo bench --locked -p microbench --bench instructions --no-run --message-format=json |
  sed -n 's/.*"name":"instructions".*"executable":"\([^"]*\)".*/\1/p')
out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT

count() { # for a case and a function: the instructions of all calls, including the functions that it calls
  valgrind --tool=callgrind --collect-atstart=no --toggle-collect="*Drain*::$2" --toggle-collect="*Decoding*::$2" \
    --callgrind-out-file="$out/callgrind" "$binary" "$1" >"$out/log" 2>&1 || { cat "$out/log" >&2; exit 1; }
  sed -n 's/^\(totals\|summary\): //p' "$out/callgrind" | head -n 1
}

failed=0
for entry in "${counts[@]}"; do
  case=${entry%:*} function=${entry#*:}
  counted=$(count "$case" "$function")
  # The benchmark processes 20,000 reports. Divide to get the count for one.
  printf '%s\t%s\t%d\n' "$case" "$function" $((counted / 20000)) >>"$out/counted"
done
printf '%-14s %-8s %10s %10s\n' case function counted accepted
while IFS=$'\t' read -r case function counted; do
  limit=$(awk -F '\t' -v c="$case" -v f="$function" '$1 == c && $2 == f { print $3 }' "$accepted" 2>/dev/null || true)
  printf '%-14s %-8s %10d %10s\n' "$case" "$function" "$counted" "${limit:-none}"
  if [ -z "$limit" ] || [ $((counted * 100)) -gt $((limit * 105)) ] || [ $((counted * 100)) -lt $((limit * 95)) ]; then failed=1; fi
done <"$out/counted"
# `file` is the case `10-agents` with a scenario from a file.
awk -F '\t' '{ sum[$1] += $3 } END { ratio = sum["10-agents"] / sum["file"]
  printf "a scenario in a file has %.2f of the speed of a compiled one; at least 0.80 is required\n", ratio; exit ratio < 0.8 }' "$out/counted"
if [ "${1:-}" = --accept ]; then
  cp "$out/counted" "$accepted"
elif [ "$failed" = 1 ]; then
  echo "instructions per report differ from $accepted by more than 5%: find out why, or accept them with --accept" >&2
  exit 1
fi
