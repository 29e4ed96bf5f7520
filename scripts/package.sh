#!/usr/bin/env bash
# Makes Debian packages in target/debian: one for each program, and shared-state-common, which all of them need.
#
#   scripts/package.sh           builds the programs for production first, which takes long
#   scripts/package.sh FOLDER    takes the programs in FOLDER
#
# DEBEMAIL names the maintainer.
set -euo pipefail
cd "$(dirname "$0")/.."

# The package of each program. Its unit is deploy/systemd/PACKAGE.service, and its settings are in
# deploy/systemd/etc/PROGRAM.toml.
declare -A packages=(
  [state-service]=shared-state
  [notifier]=shared-state-notifier
  [agent-sim]=shared-state-agent-sim
)

die() { echo "package: $*" >&2; exit 1; }
command -v dpkg-shlibdeps >/dev/null || die "dpkg-shlibdeps is missing: apt-get install dpkg-dev"
target=$(cargo metadata --no-deps --locked --format-version 1 | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
# apt upgrades only to a higher version. Between releases, the time of the commit makes it rise.
version=$(sed -n 's/^pub const RELEASE: &str = "\(.*\)";/\1/p' common/src/lib.rs)+$(git log -1 --format=%ct 2>/dev/null || date +%s)
PATH=$PATH:$target/tools/bin
command -v cargo-deb >/dev/null || cargo install --locked --debug --no-default-features --root "$target/tools" cargo-deb@3.8.0

programs=${1:-$target/release}
if [ $# = 0 ]; then
  ROCKSDB_COMPILE=1 scripts/setup.sh
  names=("${!packages[@]}")
  cargo build --locked --release "${names[@]/#/--package=}"
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/lib" "$work/bin" "$target/debian"
cp deploy/systemd/*.service LICENSE "$work"
touch "$work/lib.rs"
scripts/notices.sh "${!packages[@]}" >"$work/NOTICES"

for program in "${!packages[@]}"; do
  [ -x "$programs/$program" ] || die "$programs/$program is missing"
  strip -o "$work/bin/$program" "$programs/$program"
  # Programs that were built after a plain `make setup` need downloaded libraries. These go into shared-state-common.
  downloads=$(readelf -d "$programs/$program" | sed -n 's/.*(R.*PATH).*\[\(.*\)\]/\1/p')
  [ -n "$downloads" ] || continue
  command -v patchelf >/dev/null || die "patchelf is missing: apt-get install patchelf"
  echo "package: $program uses downloaded libraries, whose OpenSSL gets no security updates; not for production" >&2
  ldd "$programs/$program" | awk -v folder="$downloads/" 'index($3, folder) == 1 { print $3 }' | xargs cp -t "$work/lib"
  patchelf --set-rpath /usr/lib/shared-state "$work/bin/$program"
done

system_libraries() ( # arguments: programs and libraries; prints the packages that they need
  cd "$work" && mkdir -p debian DEBIAN && touch debian/control
  dpkg-shlibdeps -O --ignore-missing-info --warnings=0 -llib "$@" | sed 's/^shlibs:Depends=//'
)

make_package() { # arguments: name, description, dependencies; reads further settings of cargo-deb
  cat >"$work/Cargo.toml" <<END
[workspace]
[package]
name = "$1"
version = "$version"
description = "$2"
license = "Apache-2.0"
edition = "2021"
[lib]
path = "lib.rs"
[package.metadata.deb]
maintainer = "${DEBEMAIL:-shared-state <root@localhost>}"
copyright = "The authors of shared-state"
license-file = ["LICENSE", "0"]
extended-description = "Agents report, a state service votes over Kafka, and a notifier tells people."
section = "net"
depends = "$3"
$(cat)
END
  cargo-deb --manifest-path "$work/Cargo.toml" --no-build --no-strip --compress-type gzip --compress-system --fast --output "$target/debian/"
}

libraries=("$work"/lib/*) needed= assets=
if [ -e "${libraries[0]}" ]; then
  needed=", $(system_libraries "${libraries[@]}")" assets='["lib/*", "usr/lib/shared-state/", "644"]'
fi
make_package shared-state-common "shared-state: the user and the settings of all programs" "passwd, procps, ca-certificates$needed" <<END
maintainer-scripts = "$PWD/deploy/debian"
assets = [["$PWD/deploy/systemd/etc/environment", "etc/shared-state/", "644"], ["NOTICES", "usr/share/shared-state/", "644"], $assets]
END

for program in "${!packages[@]}"; do
  package=${packages[$program]}
  description=$(sed -n 's/^Description=//p' "deploy/systemd/$package.service")
  # A unit is not started by the installation, because it does not know Kafka's address yet.
  make_package "$package" "$description" "shared-state-common (= $version-1), $(system_libraries "$work/bin/$program")" <<END
maintainer-scripts = "."
systemd-units = { enable = false, start = false }
assets = [["bin/$program", "usr/bin/", "755"], ["$PWD/deploy/systemd/etc/$program.toml", "etc/shared-state/", "644"]]
END
done
