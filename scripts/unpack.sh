#!/usr/bin/env bash
# usage: scripts/unpack.sh PROGRAM...
#
# Provides programs that tests need, and prints the folder to add to PATH. If a program is not installed, its Debian package
# and the missing dependencies are unpacked into the user's cache. Unlike an installation, this needs no root, and starts
# no service. To get newer versions, delete shared-state/debian in the cache.
set -euo pipefail

say() { printf 'unpack: %s\n' "$*" >&2; }
die() { say "$*"; exit 1; }

packages_of() {
  case $1 in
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

# Which dependencies are missing depends on the installed packages, and a cache can outlive its machine.
system=$({ dpkg-query --show --showformat '${Package} ' 'lib*' 2>/dev/null || true; cat "$0"; } | cksum)
root=${XDG_CACHE_HOME:-$HOME/.cache}/shared-state/debian
launchers=$root/usr/launchers
mkdir -p "$launchers"
if command -v flock >/dev/null; then exec 9>"$root/lock" && flock 9; fi

missing=() packages=()
for program in "$@"; do
  if [ -e "$launchers/$program" ]; then
    if grep -qxF "# $system" "$launchers/$program"; then continue; fi
  elif command -v "$program" >/dev/null; then
    continue
  fi
  read -ra names <<<"$(packages_of "$program")"
  missing+=("$program") packages+=("${names[@]}")
done
if [ ${#missing[@]} = 0 ]; then echo "$launchers" && exit; fi
command -v apt-get >/dev/null || die "install these programs, and put them into PATH: ${missing[*]}"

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
Dir::Log "$work";
Debug::NoLocking "true";
APT::Sandbox::User "$(id -un)";
Acquire::Languages "none";
Acquire::Retries "3";
END
say "downloading ${missing[*]} to $root"
{
  apt-get -c "$work/apt.conf" update &&
    apt-get -c "$work/apt.conf" install --download-only --reinstall --no-install-recommends --yes "${packages[@]}"
} >"$work/log" 2>&1 || { tail -n 20 "$work/log" >&2; die "the download failed; or install these programs yourself: ${missing[*]}"; }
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

for program in "${missing[@]}"; do
  # Debian's /usr/bin/chromium is a script with absolute paths, so take the browser itself.
  path=$(PATH=$root/usr/lib/chromium:$root/usr/bin:$root/usr/sbin:$root/usr/lib/$architecture/libexec command -v "$program") ||
    die "this system's packages have no $program: install it, and put it into PATH"
  print_launcher "$path" >"$launchers/$program"
  chmod +x "$launchers/$program"
done
echo "$launchers"
