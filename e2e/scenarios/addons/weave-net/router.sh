#!/bin/bash
# Stands in for Weave Net's containers. Joins the bridges of two nodes into one Ethernet segment.
#
# usage: router.sh install_plugin | run
set -euo pipefail
readonly ACCOUNT=/var/run/secrets/kubernetes.io/serviceaccount RANGE=10.32.0.0/12
readonly CONFIG=/host/etc/cni/net.d/10-weave.conflist

install_plugin() {
  mkdir -p /host/opt/cni/bin /host/etc/cni/net.d
  cp /weave/plugin.sh /host/opt/cni/bin/weave-plugin
  ln -sf weave-plugin /host/opt/cni/bin/weave-net
  [ -e $CONFIG ] || jq -n '{cniVersion: "0.3.0", name: "weave", plugins: [
    {name: "weave", type: "weave-net", hairpinMode: true},
    {type: "portmap", capabilities: {portMappings: true}, snat: true}
  ]}' >$CONFIG
}

run() {
  local prefix=10.44.0 other_node peer
  other_node=$(api nodes | jq -e '.items[] | select(.metadata.name != env.NODE)')
  peer=$(jq -er '.status.addresses[] | select(.type == "InternalIP") | .address' <<<"$other_node")
  # Weave Net divides its range without regard to podCIDRs, so a node may get that of another.
  [ "$NODE" = node-1 ] || prefix=$(jq -er '.spec.podCIDR | rtrimstr(".0/24")' <<<"$other_node")
  if [ ! -e /sys/class/net/weave ]; then
    ip link add weave address "02:00:00:00:00:0${NODE#node-}" up type bridge
    ip address add "$prefix.1/${RANGE#*/}" dev weave
    ip link add vxlan-6784 mtu 1376 master weave up type vxlan id 1 remote "$peer" dstport 6784
    iptables -t nat -A POSTROUTING -s $RANGE ! -d $RANGE -j MASQUERADE
  fi
  jq -n --arg subnet $RANGE --arg prefix "$prefix" \
    '{$subnet, gateway: "\($prefix).1", rangeStart: "\($prefix).2", rangeEnd: "\($prefix).254"}' >/www/range
  api "nodes/$NODE/status" --request PATCH --header 'Content-Type: application/strategic-merge-patch+json' --data \
    '{"status": {"conditions": [{"type": "NetworkUnavailable", "status": "False", "reason": "WeaveIsUp"}]}}' >/dev/null
  exec httpd -f -p 127.0.0.1:6784 -h /www
}

# The Service must work before the pod network does.
api() { # RESOURCE [CURL-ARGUMENT...]
  curl --silent --show-error --fail --max-time 30 --cacert $ACCOUNT/ca.crt --oauth2-bearer "$(<$ACCOUNT/token)" \
    "https://$KUBERNETES_SERVICE_HOST/api/v1/$1" "${@:2}"
}

"$1"
