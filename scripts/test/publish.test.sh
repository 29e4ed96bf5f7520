#!/usr/bin/env bash
# Tests scripts/publish.sh with mocks of docker and gh. tests/installation pushes real images to a real registry.
set -euo pipefail
project=$(cd "$(dirname "$0")/../.." && pwd)
release=$(sed -n 's/^pub const RELEASE: &str = "\(.*\)";/\1/p' "$project/common/src/lib.rs")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/bin" "$work/debian"
# Notes its call, and fails if that contains $FAILS.
cat >"$work/bin/docker" <<'END'
#!/usr/bin/env bash
echo "${0##*/} $*" >>"$CALLS"
[[ $* != *"$FAILS"* ]]
END
chmod +x "$work/bin/docker"
cp "$work/bin/docker" "$work/bin/gh"
export PATH=$work/bin:$PATH CALLS=$work/calls FAILS=nothing CARGO_TARGET_DIR=$work
unset BUILD_PROFILE

expect() { # arguments: the exit code, a pattern for all calls, and the arguments of the script
  local status=0
  : >"$CALLS"
  "$project/scripts/publish.sh" "${@:3}" >"$work/said" 2>&1 || status=$?
  # shellcheck disable=SC2053 # it is a pattern
  if [[ $status != "$1" || $(<"$CALLS") != $2 ]]; then
    printf '%s: expected exit code %s and "%s", but got %s and:\n' "${*:3}" "$1" "$2" "$status" >&2
    cat "$CALLS" "$work/said" >&2
    exit 1
  fi
}

expect 0 '' check "v$release"
expect 2 '' check v0.0.1
expect 0 "*PROFILE=release --target installer *push --quiet example.com/team/votes:$release-installer" images example.com/Team/Votes
GITHUB_SERVER_URL=https://example.com GITHUB_REPOSITORY=Team/Votes expect 0 '*image.source=https://example.com/Team/Votes *' images example.com/votes api
FAILS='--target setup' expect 1 '!(*push*)' images example.com/votes
touch "$work/debian/shared-state_0.0.1+1-1_amd64.deb"
expect 2 '' packages
package=$work/debian/shared-state_$release+1-1_amd64.deb
touch "$package"
attach_and_publish="gh release upload --clobber v$release $package?gh release edit v$release --draft=false"
FAILS=view expect 0 "*gh release create v$release --draft *$attach_and_publish" packages
expect 0 "gh release view v$release?$attach_and_publish" packages
FAILS=upload expect 1 '!(*edit*)' packages
echo "a release is published whole, under its own number"
