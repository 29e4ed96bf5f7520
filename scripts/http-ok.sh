#!/bin/bash
# usage: http-ok [ADDRESS:]PORT PATH. Succeeds if GET PATH at this address answers with status 200, by HTTP or by HTTPS.
# Needs only bash, because some container images have no curl; for HTTPS, also openssl.
port=${1##*:} host=${1%:*}
case $host in "$port" | 0.0.0.0 | '[::]') host=127.0.0.1 ;; esac
request="GET $2 HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"

is_ok() { IFS=' ' read -r _ status _ && [ "$status" = 200 ]; }

exec 3<>"/dev/tcp/${host//[][]/}/$port" || exit 1
# A server that speaks HTTPS may close the connection before it has read everything.
(printf '%b' "$request" >&3) 2>/dev/null
is_ok <&3 2>/dev/null && exit
# Nobody else can answer at this address, so the certificate is not checked.
printf '%b' "$request" | openssl s_client -quiet -connect "$host:$port" 2>/dev/null | is_ok
