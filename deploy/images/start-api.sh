#!/bin/bash
# The front of the demo. Passes connections on to the instances of `state-service`, and prints when an attack begins or ends.
set -u

# Turns a published state into a line, if its verdict has changed from or to an attack.
# shellcheck disable=SC2016
describe='
  select(.object_id and .verdict != .previous_verdict)
  | "\([.votes[] | select(.verdict == "UNDER_ATTACK")] | length) of \(.votes | length) agents" as $agents
  | if .basis == "OVERRIDE" then "\(.object_id) is set to \(.verdict) by an operator"
    elif .verdict == "UNDER_ATTACK" then "\(.object_id) is under attack: \($agents) say so"
    else "\(.object_id) is \(.verdict | ascii_downcase): \($agents) still report an attack" end
  | gsub("\\p{Cc}"; " ")'

# The watch begins with the present states. The transitions follow the event `live`.
print_attacks() {
  curl --silent --no-buffer --noproxy '*' 'http://state-service:8080/v1/watch?verdict=UNDER_ATTACK' |
    sed --unbuffered --quiet '/^event: *live/,$ s/^data: *//p' |
    jq --unbuffered --raw-output "$describe"
}

echo "The page:  http://127.0.0.1:${API_PORT:-8080}"
echo "The mails: http://127.0.0.1:${MAIL_PORT:-8025}"
# The watch ends with its instance.
while true; do
  print_attacks
  sleep 1
done &
exec socat TCP-LISTEN:8080,fork,reuseaddr TCP:state-service:8080
