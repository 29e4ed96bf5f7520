#!/usr/bin/env bash
# Builds and checks the entries of SCENARIO that name a user's own program. up.sh sources this file, so it must work with the
# bash 3.2 of macOS.

# Calls a function for each own program, with the prefix of its variables, `folder` or `image`, and its path or name.
each_own_program() {
  local prefix kind source
  while read -r prefix kind source; do
    if [ -n "$prefix" ]; then "$1" "$prefix" "$kind" "${source/#\~/$HOME}" </dev/null; fi
  done <<<"${own_programs:-}"
}

require_sources() {
  if [ "$2" = image ]; then
    docker image inspect "$3" >/dev/null 2>&1 || docker pull --quiet "$3" >&2 ||
      die "SCENARIO: Docker has no image $3, and cannot pull it. Nothing was started or changed"
  elif [ ! -f "$3/Dockerfile" ]; then
    die "SCENARIO: there is no Dockerfile in $3; a relative path begins at $PWD. Nothing was started or changed"
  elif [ -f "$3/setup.sh" ] && [ ! -d "$3/.shared-state" ]; then
    die "SCENARIO: run $3/setup.sh first. Nothing was started or changed"
  fi
}

# Runs in the program's container, with the prefix as $0. As in compose.override.yaml, a variable with the prefix loses it. The
# access file, which signing keys and a public address need, is not written yet.
# shellcheck disable=SC2016
validate_in_container='
  for name in $(compgen -e -- "$0"); do export "${name#"$0"}=${!name}"; done
  LISTEN=127.0.0.1:0 SCENARIO= SIGNING_KEYS= exec state-service validate --json'

# Prints a line for the installer's SETUP_OWN_PROGRAMS.
validate_own_program() {
  local description
  if [ "$2" = image ]; then
    export OWN_CONTEXT='' OWN_DOCKERFILE='' OWN_IMAGE=$3
  else
    export OWN_CONTEXT=$3 OWN_DOCKERFILE=Dockerfile OWN_IMAGE=''
  fi
  docker compose build own-program >&2 || die "SCENARIO: cannot build $3. Nothing was started or changed"
  description=$(docker compose run --rm -T own-program bash -c "$validate_in_container" "$1") ||
    die "check the settings of $3; in .env, its variables begin with $1. Nothing was started or changed"
  echo "$1 $description"
}
