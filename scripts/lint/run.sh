#!/usr/bin/env bash
# Lints JavaScript, Python and shell files, and checks the types of JavaScript (JSDoc) and Python outside of tests.
#
#   scripts/lint/run.sh                all files that git does not ignore, except those in exempt.txt
#   scripts/lint/run.sh --only shell   those of one language: shell, javascript or python
#   scripts/lint/run.sh FILE...        these files, relative to the current folder
#
# The tools for a language are installed when it first has a file to check.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)

npm_packages=(eslint@10.17.0 @eslint/js@10.0.1 globals@17.16.0 typescript@7.1.2)
python_packages=(ruff==0.17.8 mypy==2.5.0)
versions=$(cksum <<<"${npm_packages[*]} ${python_packages[*]}" | cut -d ' ' -f 1)
tools=${XDG_CACHE_HOME:-$HOME/.cache}/shared-state/linters-$versions

only=
if [ "${1:-}" = --only ]; then only=$2 && shift 2; fi
files=("$@")
if [ $# = 0 ]; then
  cd "$here/../.."
  mapfile -t files < <(git -c core.quotePath=off ls-files --cached --others --exclude-standard | grep -vxFf "$here/exempt.txt")
  if [ ${#files[@]} = 0 ]; then echo "lint: git lists no files" >&2 && exit 1; fi
fi

javascript=() python=() shell=()
for file in "${files[@]}"; do
  [ -f "$file" ] || continue
  case ${file##*/} in
    *.js | *.mjs | *.cjs) javascript+=("$file") ;;
    *.py) python+=("$file") ;;
    *.sh | *.bash) shell+=("$file") ;;
    *.*) ;;
    *)
      case $(head -n 1 "$file" | tr -d '\0') in
        '#!'*python*) python+=("$file") ;;
        '#!'*[/\ ]sh* | '#!'*[/\ ]bash*) shell+=("$file") ;;
      esac
      ;;
  esac
done
case $only in
  shell) javascript=() python=() ;;
  javascript) python=() shell=() ;;
  python) javascript=() shell=() ;;
esac

without_tests() { printf '%s\n' "$@" | grep -vE '(^|/)tests/|\.test\.[cm]?js$|(^|/)test_[^/]*\.py$' || true; }

lint_javascript() {
  local sources errors
  if [ ! -x "$tools/node_modules/.bin/tsc" ]; then
    npm install --silent --no-audit --no-fund --ignore-scripts --prefix "$tools" "${npm_packages[@]}"
  fi
  # The settings must be beside the packages that they import.
  cat >"$tools/eslint.config.mjs" <<'END'
import js from "@eslint/js";
import globals from "globals";
export default [
  js.configs.recommended,
  { languageOptions: { globals: globals.browser } },
  { files: ["**/tests/**", "**/*.test.*", "**/scripts/**"], languageOptions: { globals: globals.node } },
];
END
  "$tools/node_modules/.bin/eslint" --config "$tools/eslint.config.mjs" --max-warnings 0 "$@"
  mapfile -t sources < <(without_tests "$@")
  if [ ${#sources[@]} = 0 ]; then return; fi
  errors=$("$tools/node_modules/.bin/tsc" --noEmit --allowJs --checkJs --strict --pretty false \
    --target es2022 --module es2022 --moduleResolution bundler "${sources[@]}") && return
  # tsc also checks imported files, which may be exempt. Its indented lines only explain the line before.
  if grep -v '^ ' <<<"$errors" | grep -vFf <(sed 's/$/(/' "$here/exempt.txt"); then return 1; fi
}

lint_python() {
  local sources file
  if [ ! -x "$tools/venv/bin/mypy" ]; then
    python3 -m venv "$tools/venv"
    "$tools/venv/bin/pip" install --quiet --disable-pip-version-check "${python_packages[@]}"
  fi
  "$tools/venv/bin/ruff" check --isolated --no-cache --quiet --extend-select B,I,UP "$@"
  mapfile -t sources < <(without_tests "$@")
  # One at a time, because mypy refuses two scripts with the same name.
  for file in "${sources[@]}"; do
    "$tools/venv/bin/mypy" --strict --allow-untyped-calls --follow-imports silent --ignore-missing-imports \
      --no-error-summary --cache-dir "$tools/mypy-cache" "$file"
  done
}

if [ ${#shell[@]} != 0 ]; then
  PATH=$PATH:$("$here/../unpack.sh" shellcheck)
  shellcheck --external-sources "${shell[@]}"
fi
if [ ${#javascript[@]} != 0 ]; then lint_javascript "${javascript[@]}"; fi
if [ ${#python[@]} != 0 ]; then lint_python "${python[@]}"; fi
echo "lint: ${#javascript[@]} JavaScript, ${#python[@]} Python and ${#shell[@]} shell files pass"
