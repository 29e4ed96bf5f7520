#!/usr/bin/env bash
# Prepares a clone of this project. Fetches the revision of shared-state that Cargo.toml names into .shared-state, where Docker
# finds it, and creates the logins for `docker compose up`. If Rust is installed, also downloads RocksDB and librdkafka, so that
# cargo need not compile them.
set -euo pipefail
cd "$(dirname "$0")"

dependency() { sed -n "s/^engine *= *{.* $1 *= *\"\([^\"]*\)\".*/\1/p" Cargo.toml; }
url=$(dependency git)
revision=$(dependency rev)
if [ -z "$url" ] || [ -z "$revision" ]; then
  echo 'setup.sh: Cargo.toml needs a line such as: engine = { git = "URL", rev = "COMMIT" }' >&2
  exit 1
fi

if [ ! -d .shared-state ]; then git clone --quiet --no-checkout "$url" .shared-state; fi
if ! git -C .shared-state cat-file -e "$revision^{commit}" 2>/dev/null; then
  git -C .shared-state fetch --quiet --tags "$url" '+refs/heads/*:refs/remotes/origin/*'
fi
git -C .shared-state checkout --quiet --detach "$revision"
if [ ! -d logins ]; then .shared-state/scripts/new-logins.sh logins; fi

if ! command -v cargo >/dev/null; then exit 0; fi
.shared-state/scripts/setup.sh
mkdir -p .cargo
{
  cat .shared-state/.cargo/config.toml
  # git knows the logins for a private repository.
  printf '\n[net]\ngit-fetch-with-cli = true\n'
} >.cargo/config.toml
