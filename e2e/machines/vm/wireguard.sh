#!/bin/bash
# Has two agents in a virtual machine, one of them behind NAT, switch WireGuard on and off under running pods, and counts what
# passes between them in the clear. Takes some minutes without /dev/kvm. By hand, as root on Debian:
#   e2e/machines/vm/wireguard.sh target/release/minik8s
set -euo pipefail
binary=$(realpath "${1:?usage: wireguard.sh MINIK8S}")
cd "$(dirname "$0")"
apt-get install -y --no-install-recommends wireguard-tools iproute2 >/dev/null
said=$(mktemp)
trap 'rm -f "$said"' EXIT
# `wg` only looks at what the agents have done. The `ip` of busybox makes no pairs of interfaces.
mapfile -t tools < <(command -v wg ip; ldd "$(command -v ip)" | grep -o '/[^ ]*')
FLAGS='--cluster-cidr 10.244.0.0/15,fd00:10:244::/55 --service-cidr 10.96.0.0/16,fd00:10:96::/112' \
  ./boot.sh "$binary" wireguard-steps wireguard.yaml "${tools[@]}" | tee "$said"
grep -q 'all steps are done' "$said" && ! grep -q FAILED "$said"
echo "fine: pods spoke through WireGuard, and nothing passed in the clear"
