#!/usr/bin/env bash
# usage: scripts/new-logins.sh FOLDER [AGENT...]
#
# Creates FOLDER with an access file, and a file with a random token for each login. docs/operate/access.md explains them.
# An agent votes under the name of its login, so name the agents that already report as they are called now.
set -euo pipefail

die() { printf 'new-logins: %s\n' "$*" >&2; exit 2; }
[ $# != 0 ] || die "name the folder to create, and your agents, for example: scripts/new-logins.sh logins berlin paris"
folder=$1
shift
if [ $# = 0 ]; then set -- agent-1 agent-2; fi
taken=' instances admin metrics '
for agent in "$@"; do
  [[ $agent =~ ^[A-Za-z0-9][A-Za-z0-9._-]*$ ]] || die "$agent cannot be the name of a file: add that login to access.toml yourself"
  [[ $taken != *" $agent "* ]] || die "there is another login with the name $agent"
  taken="$taken$agent "
done
[ ! -e "$folder" ] || die "$folder exists already, and new tokens would lock its users out"

new_token() { od -An -N24 -tx1 /dev/urandom | tr -d ' \n' >"$folder/$1.token"; }
# macOS has no sha256sum.
sha256() { if command -v sha256sum >/dev/null; then sha256sum; else shasum -a 256; fi | cut -d ' ' -f 1; }

add_login() { # arguments: its name and its role
  new_token "$1"
  printf '\n[[tokens]]\nname = "%s"\nsha256 = "%s"\nroles = ["%s"]\n' "$1" "$(sha256 <"$folder/$1.token")" "$2" >>"$folder/access.toml"
}

umask 077
mkdir "$folder"
new_token instances
printf '[instances]\ntoken_file = "instances.token"\n' >"$folder/access.toml"
add_login admin operate
add_login metrics read
for agent in "$@"; do add_login "$agent" report; done
# The folder keeps other users out. A container mounts these two files one by one, and reads them as another user.
chmod 644 "$folder/access.toml" "$folder/instances.token"

echo "Created $folder/access.toml. Log in as admin, with the password in $folder/admin.token."
