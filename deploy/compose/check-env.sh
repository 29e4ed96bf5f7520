#!/usr/bin/env bash
# usage: check-env.sh FILE
#
# Checks the installation's file of variables before anything is built. Prints the names of its variables, or lists all
# errors and exits with 2. No message contains a value, because values can be secrets.
#
# Compose reads the file later, and silently changes some values: `pa$word` becomes `pa`. So this script accepts only
# the forms that compose reads as they look. setup.sh checks the values that the programs understand themselves.
#
# This runs on the user's machine, so it must work with the bash 3.2 of macOS.
set -euo pipefail
export LC_ALL=C
file=${1:?usage: check-env.sh FILE}
folder=$(dirname "$file")/config

errors=()
error() { errors+=("$*"); }
finish() {
  if [ ${#errors[@]} = 0 ]; then return; fi
  {
    echo "$file has errors:"
    printf '  - %s\n' "${errors[@]}"
    echo "nothing was started or changed"
  } >&2
  exit 2
}

# ---- the syntax
if [ ! -r "$file" ]; then
  error "the file cannot be read"
elif [ "$(tr -cd '\000' <"$file" | wc -c)" -gt 0 ] || ! iconv -f UTF-8 -t UTF-16 <"$file" >/dev/null 2>&1; then
  error "the file is not in UTF-8: save it with that encoding"
fi
finish

assignment='^[[:blank:]]*(export[[:blank:]]+)?([A-Za-z_][A-Za-z0-9_]*)[[:blank:]]*=[[:blank:]]*(.*)$'
comment='^[[:blank:]]*(#.*)?$'
single_quoted="^'(([^'\\]|[\\].)*)'[[:blank:]]*(#.*)?\$"
double_quoted='^"([^"$\]*)"[[:blank:]]*(#.*)?$'
quote_it="put the whole value in 'single quotes', and write a single quote within it as \\'"

# Sets `value` to what compose makes of the text after `NAME=`. Fails if that may not be what the user means.
unquote() {
  local name=$1 text=$2
  if [[ $text =~ $single_quoted ]]; then
    value=${BASH_REMATCH[1]//"\\'"/"'"}
  elif [[ $text =~ $double_quoted ]]; then
    value=${BASH_REMATCH[1]}
  else
    # The last pattern is a typographic quote, U+2018 to U+201F.
    case $text in [\'\"\#\`]* | *\$* | *$'\t#'* | $'\xe2\x80'[$'\x98'-$'\x9f']*) return 1 ;; esac
    # In a secret, ` #` is more likely a part of the value than a comment.
    if [[ $name == *PASSWORD && $text == *' #'* ]]; then return 1; fi
    value=${text%% \#*}
    value=${value%"${value##*[![:blank:]]}"}
  fi
}

names=() values=() unreadable=' ' number=0
while IFS= read -r line || [ -n "$line" ]; do
  number=$((number + 1))
  line=${line%$'\r'}
  if [ $number = 1 ]; then line=${line#$'\xef\xbb\xbf'}; fi
  if [[ $line == *$'\r'* ]]; then
    error "line $number: the line ends are CR: save the file with LF or CRLF"
    finish
  elif [[ $line =~ $assignment ]]; then
    name=${BASH_REMATCH[2]} text=${BASH_REMATCH[3]} value=''
    if [[ " ${names[*]:-} " == *" $name "* ]]; then error "line $number: $name is set twice"; fi
    if ! unquote "$name" "$text"; then
      error "line $number: $name has a \$, a # or a quote that compose would misread: $quote_it"
      unreadable+="$name "
    fi
    names+=("$name") values+=("$value")
  elif ! [[ $line =~ $comment ]]; then
    error "line $number is neither NAME=value nor a comment that begins with #"
  fi
done <"$file"

# ---- the values
get() {
  local i
  for ((i = 0; i < ${#names[@]}; i++)); do
    if [ "${names[i]}" = "$1" ]; then printf %s "${values[i]}"; fi
  done
}
require() { # arguments: the name, and what to write
  if [ -z "$(get "$1")" ] && [[ $unreadable != *" $1 "* ]]; then error "$1 is missing: $2"; fi
}
must_match() { # arguments: the name, a pattern for a value that is not empty, and what to write
  if [ -n "$(get "$1")" ] && ! [[ $(get "$1") =~ $2 ]]; then error "$1 is wrong: $3"; fi
}
require_match() { require "$1" "$3" && must_match "$@"; }

shipped='site-down, site-attack, site-flood, site-slow, address-ban'
require_match SCENARIO '[^,[:blank:]]' "write one or more of $shipped, or the names of rule files in the folder config"
while read -r entry; do
  if [ -n "$entry" ] && [[ ", $shipped," != *", $entry,"* ]] && [ ! -f "$folder/$entry" ]; then
    error "an entry of SCENARIO is neither $shipped, nor the name of a file in $folder; separate entries by commas"
  fi
done <<<"$(get SCENARIO | tr , '\n')"
for name in NOTIFIER_ROUTES SMTP_CA_FILE SMTP_PASSWORD_FILE SMTP_TOKEN_FILE NOTIFIER_WEBHOOK_CA_FILE; do
  if [ -n "$(get $name)" ] && [ ! -f "$folder/$(get $name)" ]; then error "$name is not the name of a file in $folder"; fi
done

require_match PUBLIC_URL '^https?://[][A-Za-z0-9.:_-]+/?$' "write a URL without a path, such as https://vote.example.com"
publish_at='^(([0-9]{1,3}\.){3}[0-9]{1,3}|\[[0-9a-fA-F:]+\]):([0-9]{1,5})$'
must_match PUBLISH_AT "$publish_at" "write an IP address and a port, such as 127.0.0.1:8080"
if [[ $(get PUBLISH_AT) =~ $publish_at ]] && [ "${BASH_REMATCH[3]}" -gt 65535 ]; then
  error "PUBLISH_AT is wrong: the highest port is 65535"
fi
must_match BUILD_PROFILE '^(release|first-look)$' "write release or first-look"

if [ -z "$(get NOTIFIER_ROUTES)" ]; then require NOTIFIER_TO "write the recipients, separated by commas"; fi
webhook='[[:blank:]]*(webhook|alertmanager)\+[^,]*'
if [ -z "$(get NOTIFIER_ROUTES)" ] && ! [[ $(get NOTIFIER_TO) =~ ^$webhook(,$webhook)*$ ]]; then
  require SMTP_URL "write the mail server, such as smtp+starttls://mail.example.com:587"
fi
must_match SMTP_URL '^(smtp|smtps|smtp\+starttls)://.' "begin it with smtp+starttls://, smtps:// or smtp://"
loopback='://(localhost|127\.[0-9.]+|\[::1\])(:|/|$)'
if [[ $(get SMTP_URL) =~ $loopback ]]; then
  error "SMTP_URL names the container itself: for a mail server on this machine, write host.docker.internal"
fi
if [ -z "$(get NOTIFIER_ROUTES)$(get NOTIFIER_TO)" ] || [ -n "$(get SMTP_URL)" ]; then
  require NOTIFIER_FROM "write the sender, such as alerts@example.com"
fi
if [ -n "$(get SMTP_PASSWORD)" ]; then require SMTP_USER "SMTP_PASSWORD needs a user"; fi
if [ -n "$(get SMTP_USER)" ] && [ -z "$(get SMTP_PASSWORD_FILE)$(get SMTP_TOKEN_FILE)$(get SMTP_TOKEN_COMMAND)" ]; then
  require SMTP_PASSWORD "SMTP_USER needs a password"
fi

login='[A-Za-z0-9][A-Za-z0-9._@-]*'
require_match ADMIN_USER "^$login\$" "write a name of letters, digits and . _ @ -"
# bcrypt ignores all that follows the first 72 bytes.
require_match ADMIN_PASSWORD '^.{12,72}$' "write a password of 12 to 72 bytes"
agent="[[:blank:]]*$login:[A-Za-z0-9._~+/=-]{16,}[[:blank:]]*"
require_match AGENT_TOKENS "^$agent(,$agent)*\$" \
  "write NAME:TOKEN for each agent, separated by commas; a token needs at least 16 letters or digits"
if [ -n "$(get AGENT_TOKENS | tr -d ' \t' | tr , '\n' | cut -s -d : -f 2 | sort | uniq -d)" ]; then
  error "AGENT_TOKENS has the same token twice: the two agents would have only one vote"
fi

reserved=' ACCESS_FILE ADVERTISE CONFIG INSTALLED_SCENARIOS INSTANCE_ID KAFKA_BOOTSTRAP LISTEN NOTIFIER_API_URL NOTIFIER_APPLICATIONS'
reserved+=' NOTIFIER_CONFIG NOTIFIER_LISTEN NOTIFIER_SERVICE_URL NOTIFIER_URL SCHEMA_REGISTRY_URL STATE_DIR '
for name in "${names[@]:-none}"; do
  if [[ $reserved == *" ${name##*__} "* || $name == *__SCENARIO ]] && [[ $name == *__* || -n $(get "$name") ]]; then
    error "$name is set by the installation itself: remove it"
  fi
done

finish
echo "${names[*]}"
