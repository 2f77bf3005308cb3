#!/bin/bash
# Stands in for the CNI plugin `weave-net`. Like it, it needs the node's router, and its result names no interfaces.
set -euo pipefail
PATH=$CNI_PATH:$PATH
range=$(curl --silent --show-error --fail --max-time 5 http://127.0.0.1:6784/range)
jq --argjson range "$range" '. + {
  type: "bridge",
  bridge: "weave",
  mtu: 1376,
  ipam: {type: "host-local", ranges: [[$range]], routes: [{dst: "0.0.0.0/0", gw: $range.gateway}]}
}' | bridge | jq 'del(.interfaces, .ips[].interface)'
