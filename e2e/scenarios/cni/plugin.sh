#!/bin/bash
# Stands in for the CNI plugin `flannel`, which is not part of Flannel's Go module. Calls the `bridge` plugin with the
# IPv4 subnet and the MTU that flanneld has written.
set -euo pipefail
set -a
# shellcheck source=/dev/null
. /run/flannel/subnet.env
PATH=$CNI_PATH:$PATH
jq 'del(.delegate) + .delegate + {
  type: "bridge",
  mtu: (env.FLANNEL_MTU | tonumber),
  isGateway: true,
  ipam: {
    type: "host-local",
    ranges: [[{subnet: (env.FLANNEL_SUBNET | sub("\\.1/"; ".0/"))}]],
    routes: [{dst: env.FLANNEL_NETWORK}]
  }
}' | bridge
