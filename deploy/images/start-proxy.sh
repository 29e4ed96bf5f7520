#!/bin/bash
# Starts nginx with the two addresses that depend on the container's network.
set -euo pipefail
resolver=$(awk '$1 == "nameserver" && $2 !~ /:/ { print $2; exit }' /etc/resolv.conf)
# Connections from the machine itself come from the gateway. The kernel writes its bytes in reverse order.
hex=$(awk '$2 == "00000000" { print $3; exit }' /proc/net/route)
gateway=$((0x0${hex:6:2})).$((0x0${hex:4:2})).$((0x0${hex:2:2})).$((0x0${hex:0:2}))
echo "resolver $resolver valid=1s ipv6=off; set_real_ip_from $gateway;" >/tmp/network.conf
exec nginx
