#!/bin/bash
# Runs boot.sh for a machine that has no minik8s yet. Its gateway serves the files for install.sh on port 8000, and runs a
# server without a node, which the name server calls server.test. The machine gets the files token and kubeconfig.yaml.
#
# usage: with-server.sh MINIK8S ROOTFS SCRIPT [FILE...]
#   MINIK8S_ARM64 names the binary that an arm64 machine installs
set -euo pipefail
[ $# -ge 3 ] || { sed -n '2,6s/^# \?//p' "$0" >&2; exit 2; }
here=$(dirname "$(realpath "$0")")
binary=$1 rootfs=$2 script=$3 files=("${@:4}")
# shellcheck source=../install/gateway.sh
. "$here/../install/gateway.sh"

readonly SERVER=10.0.2.2 NAME_SERVER=10.0.2.3

install -D "$binary" "$dir/dist/minik8s-linux-amd64"
[ -z "${MINIK8S_ARM64:-}" ] || install "$MINIK8S_ARM64" "$dir/dist/minik8s-linux-arm64"
(cd "$dir/dist" && sha256sum minik8s-linux-* >SHA256SUMS)
serve_release "$dir/dist"

ip addr add $NAME_SERVER/24 dev tap0
dnsmasq --conf-file=/dev/null --pid-file= --no-resolv --no-hosts --bind-interfaces --listen-address $NAME_SERVER \
  --local /test/ --host-record server.test,$SERVER

"$binary" server --data-dir "$dir/server" --advertise-address $SERVER --tls-san server.test,server.local \
  >"$dir/server.log" 2>&1 &
wait_for_daemon "$dir/server.log" kubectl --kubeconfig "$dir/server/kubeconfig.yaml" get --raw /readyz

TAP=tap0 "$here/boot.sh" '' "$rootfs" "$script" "$dir"/server/{token,kubeconfig.yaml} "$here/../install/steps.sh" \
  "${files[@]}"
