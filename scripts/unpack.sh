#!/usr/bin/env bash
# usage: scripts/unpack.sh PROGRAM...
#
# Provides programs that tests need, and prints the folder to add to PATH. If a program is not installed, its Debian package
# and the missing dependencies are unpacked into the user's cache. Unlike an installation, this needs no root, and starts
# no service. To get newer versions, delete shared-state/debian in the cache.
#
# Each unpacked program is started once. If some programs cannot be provided or do not start, a second line names them, and the
# exit code is 1.
set -euo pipefail

say() { printf 'unpack: %s\n' "$*" >&2; }

packages_of() {
  case $1 in
    apache2) echo apache2-bin libapache2-mod-security2 modsecurity-crs ;;
    chromedriver) echo chromium-driver fonts-dejavu-core ;;
    cscli) echo crowdsec ;;
    dovecot) echo dovecot-submissiond ;;
    fail2ban-client | fail2ban-server) echo fail2ban ;;
    modsec-rules-check) echo libmodsecurity-dev libnginx-mod-http-modsecurity modsecurity-crs ;;
    nft) echo nftables ;;
    postfix) echo postfix libsasl2-modules ;;
    promtool) echo prometheus ;;
    saslpasswd2) echo sasl2-bin ;;
    syslog-ng) echo syslog-ng-core syslog-ng-mod-http ;;
    *) echo "$1" ;;
  esac
}

major_version() { "$1" --version 2>/dev/null | grep -v snap | grep -oE '[0-9]+\.' | sed -n 1p; }

# Chrome will do for Chromium, if chromedriver has its version. A snap cannot read the temporary folders of the tests.
installed_browser() {
  local browser driver
  driver=$(major_version chromedriver) || return
  for browser in chromium{,-browser} google-chrome{,-stable} "/Applications/Google Chrome.app/Contents/MacOS/Google Chrome"; do
    if [ "$(major_version "$browser")" = "$driver" ]; then command -v "$browser" && return; fi
  done
  return 1
}

# An installed nginx would not find the libraries of an unpacked module.
installed_nginx() {
  if [[ " ${wanted[*]} " = *" modsec-rules-check "* ]]; then command -v modsec-rules-check >/dev/null || return; fi
  command -v nginx
}

installed() { # prints the path of a program, which other systems may have under another name than Debian
  case $1 in
    chromium) installed_browser ;;
    chromedriver) installed_browser >/dev/null && command -v "$1" ;;
    nginx) installed_nginx ;;
    prometheus-alertmanager) command -v "$1" || command -v alertmanager ;;
    prometheus-blackbox-exporter) command -v "$1" || command -v blackbox_exporter ;;
    *) command -v "$1" ;;
  esac
}

# Which dependencies are missing depends on the installed packages, and a cache can outlive its machine.
system=$({ dpkg-query --show --showformat '${Package} ' 'lib*' 2>/dev/null || true; cat "$0"; } | cksum)
root=${XDG_CACHE_HOME:-$HOME/.cache}/shared-state/debian
launchers=$root/usr/launchers
mkdir -p "$launchers" "$root/usr/share"
if command -v flock >/dev/null; then exec 9>"$root/lock" && flock 9; fi

try_program() { # argument: an unpacked program
  local run=(timeout --kill-after=5s 60s "$launchers/$1") profile status=0
  case $1 in
    chromium)
      # Chromium prints its version also without its data files, so let it show a page.
      profile=$(mktemp -d)
      XDG_CONFIG_HOME=$profile "${run[@]}" --headless --no-sandbox --disable-gpu --disable-background-networking --disable-component-update \
        --no-first-run --user-data-dir="$profile" --dump-dom about:blank || status=$?
      rm -rf "$profile"
      return $status
      ;;
    apache2 | nginx | saslpasswd2) "${run[@]}" -v ;;
    caddy | cscli) "${run[@]}" version ;;
    modsec-rules-check) "${run[@]}" ;;
    # It has no harmless command that works without settings. Higher exit codes come from the loader, a signal or the time limit.
    postfix) "${run[@]}" -c /nonexistent status || [ $? -lt 124 ] ;;
    *) "${run[@]}" --version ;;
  esac
}

wanted=("$@")
finish() { # arguments: the programs that cannot be provided
  local program output
  for program in "${wanted[@]}"; do
    grep -sqxF "# $system" "$launchers/$program" || continue
    if ! output=$(try_program "$program" 2>&1 </dev/null 9>&-); then
      say "$program does not start: $(tail -n 5 <<<"$output")"
      rm "$launchers/$program"
      set -- "$@" "$program"
    fi
  done
  echo "$launchers"
  if [ $# = 0 ]; then exit 0; fi
  echo "$*"
  say "install these programs, and put them into PATH: $*"
  exit 1
}

for program in "$@"; do grep -sqxF "# $system" "$launchers/$program" || rm -f "$launchers/$program"; done
missing=()
for program in "$@"; do
  if [ -e "$launchers/$program" ]; then continue; fi
  if ! path=$(installed "$program"); then
    missing+=("$program")
  elif [ "${path##*/}" != "$program" ]; then
    printf '#!/usr/bin/env bash\nexec %q "$@"\n' "$path" >"$launchers/$program"
    chmod +x "$launchers/$program"
  fi
done
if [ ${#missing[@]} = 0 ]; then finish; fi
command -v apt-get >/dev/null || finish "${missing[@]}"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/{lists,archives}/partial
# The hooks of the system's apt would write outside of these folders.
cat >"$work/apt.conf" <<END
#clear APT::Update;
#clear DPkg;
Dir::State::Lists "$work/lists";
Dir::State::extended_states "$work/extended_states";
Dir::Cache "$work";
Dir::Cache::archives "$work/archives";
Dir::Cache::pkgcache "$work/pkgcache.bin";
Dir::Log "$work";
Debug::NoLocking "true";
APT::Sandbox::User "$(id -un)";
Acquire::Languages "none";
Acquire::Retries "3";
END
download() { apt-get -c "$work/apt.conf" "$@" >"$work/log" 2>&1 || { tail -n 20 "$work/log" >&2; finish "${missing[@]}"; }; }
download update
available=() unavailable=() packages=()
for program in "${missing[@]}"; do
  read -ra names <<<"$(packages_of "$program")"
  # Ubuntu has Chromium only as a virtual package, which has no candidate.
  if [[ $(LC_ALL=C apt-cache -c "$work/apt.conf" policy "${names[0]}") = *"Candidate: "[0-9]* ]]; then
    available+=("$program") packages+=("${names[@]}")
  else
    unavailable+=("$program")
  fi
done
if [ ${#available[@]} = 0 ]; then finish "${missing[@]}"; fi

# A dependency on an exact version is a part of the same program, such as chromium-common. The program looks for those files
# beside itself, so they are unpacked also if they are installed.
print_with_parts() { # argument: a package
  local part
  echo "$1"
  for part in $(apt-cache -c "$work/apt.conf" show --no-all-versions "$1" | sed -n 's/^Depends://p' | tr , '\n' |
    sed -n 's/^ *\([^ |]*\) (= [^|]*$/\1/p'); do
    print_with_parts "$part"
  done
}
mapfile -t packages < <(for package in "${packages[@]}"; do print_with_parts "$package"; done | sort -u)

say "downloading ${available[*]} to $root"
download install --download-only --reinstall --no-install-recommends --yes "${packages[@]}"
for package in "$work"/archives/*.deb; do dpkg-deb --extract "$package" "$root"; done

architecture=$(uname -m)-linux-gnu
libraries=$root/lib/$architecture:$root/usr/lib/$architecture:$root/usr/lib/$architecture/pulseaudio:$root/usr/lib/syslog-ng
echo "<fontconfig><dir>$root/usr/share/fonts</dir><cachedir>$root/font-cache</cachedir></fontconfig>" >"$root/fonts.conf"

# Alertmanager has the absolute path of its templates built in. Replace it by one of the same length, which its launcher provides.
if [ -f "$root/usr/bin/prometheus-alertmanager" ]; then
  LC_ALL=C sed -i 's|/usr/share/prometheus/|/dev/fd/88/prometheus/|g' "$root/usr/bin/prometheus-alertmanager"
fi

print_launcher() { # argument: the path of an unpacked program
  printf '#!/usr/bin/env bash\n# %s\nroot=%q program=%q libraries=%q\n' "$system" "$root" "$1" "$libraries"
  case ${1##*/} in
    dovecot | postfix | saslpasswd2)
      # Mail servers need root anyway, and use many absolute paths. In a mount namespace of their own, they seem installed.
      cat <<'END'
exec unshare --mount sh -ec 'for top in /etc /usr; do mount -nt overlay -o "lowerdir=$0$top:$top" overlay $top; done; exec "$@"' \
  "$root" "${program#"$root"}" "$@"
END
      ;;
    *)
      cat <<'END'
export LD_LIBRARY_PATH=$libraries FONTCONFIG_FILE=$root/fonts.conf PYTHONPATH=$root/usr/lib/python3/dist-packages
exec "$program" "$@" 88<"$root/usr/share"
END
      ;;
  esac
}

for program in "${available[@]}"; do
  # Debian's /usr/bin/chromium is a script with absolute paths, so take the browser itself.
  path=$(PATH=$root/usr/lib/chromium:$root/usr/bin:$root/usr/sbin:$root/usr/lib/$architecture/libexec command -v "$program") ||
    { unavailable+=("$program") && continue; }
  print_launcher "$path" >"$launchers/$program"
  chmod +x "$launchers/$program"
done
finish "${unavailable[@]}"
