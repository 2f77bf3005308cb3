#!/bin/bash
# Runs inside the virtual machine: configures its network, and runs the script that was given to boot.sh.
set -uo pipefail
export PATH=/e2e/bin:/usr/local/bin:$PATH HOME=/root KUBECONFIG=/var/lib/minik8s/kubeconfig.yaml
cd /e2e || exit
# shellcheck source=../../lib/network.sh
. ./network.sh
# shellcheck source=lib.sh
. ./lib.sh

echo
ip link set lo up
must 'eth0 exists' ip link set eth0 up
ip addr add "$NODE_IP/24" dev eth0
ip route add default via "$GATEWAY"
[ ! -e bin/minik8s ] || ln -s /e2e/bin/minik8s /usr/local/bin/minik8s

# shellcheck source=/dev/null
. ./script.sh || failures=$((failures + 1))
finish
