#!/usr/bin/env bash
# Checks that everything for building is installed. On Debian and Ubuntu, installs what is missing with apt-get. On other
# systems, prints what is missing. If nothing is missing, this takes a moment and prints one line.
#
#   scripts/setup.sh                 for cargo and editors
#   scripts/setup.sh servers         also downloads Kafka, a schema registry and Java, while this script and cargo go on
#   scripts/setup.sh servers runner  also for `make test`
#   scripts/setup.sh valgrind        also for counting instructions
#   scripts/setup.sh servers tests   also for `make test-all`
#   scripts/setup.sh packages-only   ends before Rust and the libraries
#
# A tool that only some tests need is left out if it cannot be installed. Debian has no packages of the Node.js, Python and
# Java that tests need (see CONTRIBUTING.md).
#
# RocksDB and librdkafka are not compiled: cargo links the official builds that Java and Python programs use. They are
# compiled if there are none for this machine, or if one of these variables is set:
#
#   ROCKSDB_COMPILE=1   for production. The programs contain both libraries, so that they also run on other machines. TLS comes
#                       from the system's OpenSSL, which gets security updates.
#   RDKAFKA_COMPILE=1   for production images. Only librdkafka is compiled, with the same TLS.
#   ROCKSDB_LIB_DIR=…   a folder with a librocksdb.a to link
#   RUSTFLAGS=…         would replace the flag with which programs find the downloaded libraries
set -euo pipefail
cd "$(dirname "$0")/.."

say() { printf 'setup: %s\n' "$*" >&2; }
die() { say "$*"; exit 1; }
have() { command -v "$1" >/dev/null 2>&1; }

servers='' runner='' valgrind='' tests='' packages_only='' compile=${ROCKSDB_COMPILE:-}${ROCKSDB_LIB_DIR:-}${RUSTFLAGS:-}
for word in "$@"; do
  case $word in
    servers) servers=1 ;;
    runner) runner=1 ;;
    valgrind) valgrind=1 ;;
    tests) runner=1 valgrind=1 tests=1 ;;
    packages-only) packages_only=1 ;;
    *) die "usage: scripts/setup.sh [servers] [runner] [valgrind] [tests] [packages-only]" ;;
  esac
done

# The programs that need the servers wait for this download, and report if it has failed.
download_servers() {
  if [ -n "$servers" ] && have curl && have unzip; then
    servers=
    scripts/fetch.sh servers </dev/null >/dev/null &
  fi
}
download_servers

# ---- system packages: what each is for, how to find out whether it is installed, and its name in Debian
has_libclang() { # in the folders in which bindgen looks for it
  local pattern file
  for pattern in ${LIBCLANG_PATH:+"$LIBCLANG_PATH"} /usr/lib/llvm*/lib /usr/lib /usr/lib64 /usr/lib/*-linux-gnu /usr/local/lib \
    /opt/homebrew/opt/llvm/lib /usr/local/opt/llvm/lib /Library/Developer/CommandLineTools/usr/lib; do
    for file in "$pattern"/libclang.so* "$pattern"/libclang-*.so* "$pattern"/libclang.dylib; do
      # libclang-cpp is another library, which bindgen cannot use.
      if [ -e "$file" ] && [[ $file != */libclang-cpp* ]]; then return; fi
    done
  done
  return 1
}
has_openssl() { have pkg-config && pkg-config --exists openssl; }
# Instructions are counted only on Linux on x86_64 (see scripts/instructions.sh).
has_valgrind() { [ "$(uname -sm)" != "Linux x86_64" ] || have valgrind; }

missing=() packages=()
need() { # arguments: what it is for, and the Debian packages
  missing+=("$1")
  shift
  packages+=("$@")
}
check() {
  missing=() packages=()
  have cc || need "a C compiler (to link programs)" gcc libc6-dev
  have curl || need "curl (downloads)" curl ca-certificates
  have unzip || need "unzip (downloads)" unzip
  have pkg-config || need "pkg-config (to find OpenSSL)" pkg-config
  has_openssl || need "OpenSSL's headers (TLS)" libssl-dev
  if [ -n "$compile" ]; then
    have make || need "make (Kafka's client, RocksDB)" make
    have c++ || need "a C++ compiler (RocksDB)" g++
    have cmake || need "CMake (RocksDB)" cmake
    has_libclang || need "libclang (to read RocksDB's header)" libclang-dev
  fi
  if [ -n "$runner" ] && [ "$(uname -sm)" = "Linux x86_64" ]; then
    have zstd || have cargo-nextest || need "zstd (unpacks the test runner)" zstd
  fi
  required=${#missing[@]}
  have apt-get || return 0
  if [ -n "$valgrind" ]; then
    has_valgrind || need "valgrind (tests count instructions)" valgrind
  fi
  if [ -n "$tests" ]; then
    /usr/bin/python3 -c 'import requests' 2>/dev/null || need "Python's requests (a test of that client)" python3-requests
    if [ "$(id -u)" = 0 ]; then
      have debootstrap && have dpkg-shlibdeps && have patchelf || need "Debian's tools (test of the packages)" debootstrap dpkg-dev patchelf
    fi
  fi
}

as_root() { if [ "$(id -u)" = 0 ]; then "$@"; else sudo ${unattended:+-n} "$@"; fi; }
install() {
  local command="apt-get install -y --no-install-recommends ${packages[*]}" unattended=1
  if [ -t 0 ] && [ -z "${CI:-}" ]; then unattended=; fi
  if ! have apt-get; then
    die "please install these with your system's package manager, then run this again. Debian's names: ${packages[*]}"
  fi
  if [ "$(id -u)" != 0 ]; then
    have sudo || die "neither root nor sudo: run as root: apt-get update && $command"
    if [ -z "$unattended" ]; then
      local answer
      read -r -p "setup: install ${packages[*]} with sudo apt-get? [Y/n] " answer
      case $answer in [nN]*) die "nothing installed; the command is: $command" ;; esac
    fi
  fi
  say "installing ${packages[*]} with apt-get; one to three minutes"
  local log
  log=$(mktemp)
  export DEBIAN_FRONTEND=noninteractive
  # shellcheck disable=SC2086
  if ! { as_root apt-get update && as_root env DEBIAN_FRONTEND=noninteractive $command; } >"$log" 2>&1; then
    tail -n 20 "$log" >&2
    die "apt-get failed (its whole output: $log); the command was: apt-get update && $command"
  fi
  rm -f "$log"
}

# Kafka's client cannot be built in such a folder.
if [[ ${CARGO_TARGET_DIR:-$PWD/target} =~ [[:space:]] ]]; then
  die "the path ${CARGO_TARGET_DIR:-$PWD/target} contains a space: move the checkout, or set CARGO_TARGET_DIR to another folder"
fi

install_missing() {
  check
  if [ ${#missing[@]} = 0 ]; then return; fi
  for what in "${missing[@]}"; do say "missing: $what"; done
  if [ "$required" != 0 ]; then install; else (install) || true; fi
  check
  [ "$required" = 0 ] || die "still missing after the installation: ${missing[*]}"
}
install_missing

download_servers
if [ -n "$packages_only" ]; then exit; fi

# ---- Rust
# An image that brings its compiler has no such file.
channel=$(sed -n 's/^channel *= *"\(.*\)"/\1/p' rust-toolchain.toml 2>/dev/null || true)
if ! have cargo && [ -x "$HOME/.cargo/bin/cargo" ]; then
  die "cargo is in ~/.cargo/bin, which is not in PATH: run \`. ~/.cargo/env\` first"
fi
have cargo || die "Rust is missing. Install it with: curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh"
if have rustup && [ -n "$channel" ] && ! rustup run "$channel" rustc --version >/dev/null 2>&1; then
  say "downloading Rust $channel through rustup; a minute"
  rustup toolchain install "$channel" --profile minimal --component clippy --component rustfmt
fi
version=$(cargo --version | cut -d ' ' -f 2)
if [ "$(printf '%s\n' "$channel" "$version" | sort -V | head -n 1)" != "$channel" ]; then
  die "Rust $version is too old: $channel or newer is needed. With rustup (https://rustup.rs) the right one comes by itself"
fi

# ---- RocksDB and librdkafka: cargo and editors read in this file how to link them
settings=.cargo/config.toml
mkdir -p .cargo
if [ -z "$compile" ] && ! folder=$(scripts/fetch.sh libraries); then
  say "so they are compiled, which takes some minutes"
  compile=1
  install_missing
fi
if [ -z "$compile" ]; then
  host=$(rustc -vV | sed -n 's/^host: //p')
  cat >"$settings.new" <<END
# Written by \`make setup\`.
[target.$host]
rustflags = ["-Clink-arg=-Wl,-rpath,$folder"]
rustdocflags = ["-Clink-arg=-Wl,-rpath,$folder"]

# The tables below replace the build scripts of the crates that compile these libraries. The folder also has the file
# that the build script of librocksdb-sys would generate.
[target.$host.rocksdb]
rustc-link-search = ["native=$folder"]
rustc-link-lib = ["rocksdb"]
rustc-env = { OUT_DIR = "$folder" }

# Each library contains the compression that it uses.
[target.$host.lz4]
END
  [ -n "${RDKAFKA_COMPILE:-}" ] || cat >>"$settings.new" <<END
[target.$host.zstd]

[target.$host.rdkafka]
rustc-link-search = ["native=$folder"]
rustc-link-lib = ["rdkafka"]
END
else
  folder=${ROCKSDB_LIB_DIR:-$(scripts/build-rocksdb.sh)}
  cat >"$settings.new" <<END
# Written by \`make setup\`.
[env]
ROCKSDB_LIB_DIR = "$folder"
ROCKSDB_STATIC = "1"
END
fi
mv "$settings.new" "$settings"
say "ready: Rust $version, libraries in $folder"
