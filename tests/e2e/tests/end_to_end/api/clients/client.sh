# Uses the API with curl, as mod.rs describes. Arguments: the URL of the service, and a site.
set -eu
object=$1/v1/objects/$2
ask() { curl -sS --noproxy '*' -u 'jürgen:süß' --compressed -o /dev/null -w '%{http_code}\n' "$@"; }
json='content-type: application/json'

printf '{"verdict": "UNDER_ATTACK"}' | gzip | ask "$object/reports?wait=10s" -H "$json" -H 'content-encoding: gzip' --data-binary @-
ask "$object/" --http2 --etag-save tag
ask "$object" --etag-compare tag
for _ in 1 2; do ask -X PUT "$object/acknowledgement" -H "$json" -H "if-match: $(cat tag)" -d '{"note": "läuft"}'; done
# The first line of the watch must arrive although the answer does not end.
curl -sN --noproxy '*' -u 'jürgen:süß' --compressed --max-time 20 "$1/v1/watch" | head -n 1
