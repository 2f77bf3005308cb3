#!/bin/bash
# Starts a registry and an ordinary user's cluster of two nodes without cgroups, runs a command in the first node's
# network with KUBECONFIG set, and removes the cluster. Exits with the command's status.
#
# usage: cluster.sh MINIK8S IMAGES LOGS COMMAND...
#   IMAGES  an OCI layout from ../../conformance/mkimage.py
#   LOGS    a directory for the logs of the registry and the cluster
#
# VM_ROOTFS names a directory from `VARIANT=user ../../machines/hosts/rootfs.sh`. With it, the cluster has one node and
# a delegated cgroup in a virtual machine, and the command reaches only its API server.
set -euo pipefail
[ $# -ge 4 ] || { sed -n '2,10s/^# \?//p' "$0" >&2; exit 2; }
[ -x "$1" ] || { echo "$1 is not an executable: run 'make suite-build'" >&2; exit 2; }
binary=$(realpath "$1") images=$(realpath "$2") logs=$(realpath -m "$3")
# Includes an emulated boot.
: "${TIMEOUT_SECONDS:=600}"
# shellcheck source=../rootless/lib.sh
. "$(dirname "$0")/lib.sh"

# The command stays root, unlike with `minik8s dev exec`, because it reads and writes the checkout.
run_on_host() { # COMMAND...
  local network
  # The Job tests have hostPath volumes there, and a run as root leaves the directory behind.
  mount --mkdir --types tmpfs tmpfs /tmp/job-e2e
  as alice minik8s dev --nodes 2 --detach --registries "$CLUSTER_DIR/registries.yaml"
  tail -n +1 --follow "$CLUSTER_DIR/alice/.local/share/minik8s/dev/dev.log" >"$logs/dev.log" &
  as alice minik8s kubeconfig >"$KUBECONFIG"
  network=$(as alice minik8s dev exec -- stat --dereference --format %i /proc/self/ns/net)
  nsenter --net --target "$(ps -e -o netns=,pid= | awk -v id="$network" '$1 == id && !found++ { print $2 }')" "$@"
}

run_beside_vm() { # COMMAND...
  # The machine's gateway and name server.
  ip -n router -batch - <<IP
tuntap add vm mode tap
link set vm up
addr add 10.0.2.2/24 dev vm
addr add 10.0.2.3/24 dev vm
IP
  : >"$logs/vm.log"
  TAP=vm on_router "$e2e/machines/hosts/boot.sh" "$binary" "$VM_ROOTFS" "$e2e/scenarios/rootless/vm.sh" \
    "$CLUSTER_DIR/registries.yaml" >>"$logs/vm.log" 2>&1 &
  expect 'the machine has booted' grep -aE 'kubeconfig: \S+\.\s*$|^FAILED' "$logs/vm.log"
  if grep -a -A 40 ^FAILED "$logs/vm.log" >&2; then exit 1; fi
  grep -aoP '^kubeconfig: \K[\w+/=]+(?=\.\s*$)' "$logs/vm.log" | base64 --decode >"$KUBECONFIG"
  # The certificate of the API server has this name, and the tests ignore a kubeconfig's tls-server-name.
  echo '10.0.2.15 kubernetes' | cat - /etc/hosts >"$CLUSTER_DIR/hosts"
  mount --bind "$CLUSTER_DIR/hosts" /etc/hosts
  expect 'the API server answers' on_router kubectl get --raw /readyz
  on_router "$@"
}

isolate "$@"
export KUBECONFIG=$CLUSTER_DIR/kubeconfig.yaml
set_up_host "$binary"
start_registry "$images"
if [ -n "${VM_ROOTFS:-}" ]; then
  run_beside_vm "${@:4}"
else
  run_on_host "${@:4}"
fi
