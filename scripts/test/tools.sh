# shellcheck shell=bash
# Provides the tools of other projects that tests need, and notes those that this machine cannot get.

# The commit whose state service runs beside today's.
last_release=aae829bd

edges='^integrations::bans::(attacks::|outage::|what_two_edges|a_flood)'
browser='^page::|^api::clients::the_page|^kafka::outages::without_kafka'
# Each line has a target that needs a tool (`all` needs every tool, and `make test` none), where the tool comes from,
# the tool, and the end-to-end tests that need it. `package` means scripts/unpack.sh, and `system` means `is_available`.
tools="
operations  system   git-clone
operations  system   node
operations  system   npm
operations  system   python3                       ^reports::python::|$edges
operations  system   actionlint
operations  system   kubectl                       ^deployment::manifests::kubernetes::
operations  system   valgrind
operations  package  shellcheck
operations  package  chromium                      $browser
operations  package  chromedriver                  $browser
operations  package  prometheus                    ^integrations::recipes::|^integrations::monitors::two_of_three
operations  package  prometheus-blackbox-exporter  ^integrations::recipes::|^integrations::monitors::two_of_three
operations  package  prometheus-alertmanager       ^integrations::recipes::|^notifications::night_on_call::
operations  package  nginx                         ^deployment::installation::the_proxy|^api::clients::the_page|$edges
all         package  promtool                      ^api::metrics::
all         package  caddy                         ^api::clients::the_page
all         package  postfix                       ^notifications::mail::postfix
all         package  saslpasswd2                   ^notifications::mail::postfix
all         package  dovecot                       ^notifications::receivers::dovecot
all         package  crowdsec                      $edges
all         package  cscli                         $edges
all         package  fail2ban-client               $edges
all         package  fail2ban-server               $edges
all         package  nft                           $edges
all         package  modsec-rules-check            ^integrations::bans::attacks::
all         package  syslog-ng                     ^integrations::bans::attacks::
all         package  apache2                       ^integrations::bans::attacks::
all         system   root                          ^notifications::mail::postfix|^notifications::receivers::dovecot|$edges
all         system   ntfy                          ^notifications::receivers::ntfy
all         system   javac                         ^api::clients::curl|^commands::.*::a_limit_of_partitions|^kafka::brokers::settings::a_topic_does_without
all         system   python3-requests              ^api::clients::curl
all         system   debootstrap
all         system   dpkg-shlibdeps
all         system   patchelf
all         system   systemd-analyze
all         system   git-history
"

cache=${XDG_CACHE_HOME:-$HOME/.cache}/shared-state

is_available() {
  case $1 in
    node) node -e 'process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)' ;;
    python3) python3 -c 'import ensurepip, sys, venv; sys.exit(sys.version_info < (3, 15))' ;;
    python3-requests) /usr/bin/python3 -c 'import requests' ;;
    root) [ "$(id -u)" = 0 ] ;;
    # Debian 12 has no package of it.
    ntfy) command -v ntfy || micromamba create -y -q -p "$cache/ntfy" -c conda-forge ntfy ;;
    # The pods of its tests listen on 127.0.0.2, which macOS lacks.
    kubectl) [ "$(uname -s)" = Linux ] && command -v kubectl ;;
    javac) javac --release 25 -version ;;
    # The accepted numbers of instructions are those of this kind of machine.
    valgrind) [ "$(uname -sm)" = "Linux x86_64" ] && command -v valgrind ;;
    git-clone) git ls-files --error-unmatch Makefile ;;
    git-history) git cat-file -e "$last_release" ;;
    *) command -v "$1" ;;
  esac </dev/null >/dev/null 2>&1
}

provide_tools() { # arguments: a target, and for `area` its name
  local needed packages downloaded launchers unavailable source tool tests
  needed=$(awk -v target="$1" -v area="^${2:-}::" 'NF && ($1 == target || target == "all" || index($4, area))' <<<"$tools")
  if downloaded=$(scripts/fetch.sh tools); then PATH=$downloaded:$PATH; fi
  if ! command -v cargo-nextest >/dev/null; then
    echo "the test runner cargo-nextest is missing: install it as https://nexte.st says" >&2
    exit 1
  fi
  if [ -z "$needed" ]; then return; fi
  if downloaded=$(scripts/fetch.sh kubectl); then PATH=$downloaded:$PATH; fi
  mapfile -t packages < <(awk '$2 == "package" { print $3 }' <<<"$needed")
  # The second line is only there if programs are missing.
  { read -r launchers; read -r unavailable || true; } < <(scripts/unpack.sh "${packages[@]}")
  PATH=$launchers:$PATH:$cache/ntfy/bin
  while read -r _ source tool tests; do
    if [[ " $unavailable " = *" $tool "* ]] || { [ "$source" = system ] && ! is_available "$tool"; }; then
      note_missing "$tool" "binary(end_to_end) & test(/${tests:-^$}/)"
    fi
  done <<<"$needed"
}
