#!/bin/bash
# Runs generated pods on a minik8s node, and on the kubelet with containerd and runc. Both nodes are on equal hosts and
# have one API server, so that each difference is one of the nodes.
#
# usage: run.sh MINIK8S PROGRAMS LOGS [ARGUMENT OF compare.py...]
#   PROGRAMS  has kubelet, containerd, containerd-shim-runc-v2 and runc
set -euo pipefail
[ $# -ge 3 ] || { sed -n '2,6s/^# \?//p' "$0" >&2; exit 2; }
binary=$(realpath "$1") programs=$(realpath "$2") logs=$(realpath -m "$3") here=$(dirname "$(realpath "$0")")
# shellcheck source=../../lib/cluster.sh
. "$here/../../lib/cluster.sh"

readonly UNSAFE_SYSCTLS='net.*,kernel.msg*'

# The host gets a /dev of its own, which pods may write to, and the sources of hostPath volumes in /mnt.
prepare_host() { # HOST
  boot "$1"
  mkdir "$CLUSTER_DIR/$1-mnt"
  on "$1" bash -e <<SCRIPT
hostname host
mount --mkdir -t tmpfs -o mode=755,nosuid tmpfs /run/dev
cd /dev
cp -a --parents null zero full random urandom tty ptmx kmsg fd stdin stdout stderr /run/dev
mount --bind /run/dev /dev
mount --mkdir -t devpts -o newinstance,gid=5,mode=620 devpts /dev/pts
mount --mkdir -t tmpfs tmpfs /dev/shm
# A user namespace may mount these only if it has an instance that no mount covers.
mount --mkdir -t proc proc /run/proc
mount --mkdir -t sysfs sysfs /run/sys
touch /dev/shm/of-the-host
mount --bind $CLUSTER_DIR/$1-mnt /mnt
mount --mkdir -t tmpfs tmpfs /mnt/tree/mounted
mount --mkdir -t tmpfs -o nosuid,nodev,noexec,noatime tmpfs /mnt/restricted
echo text >/mnt/tree/file
ln -s tree /mnt/link
SCRIPT
}

# The kubelet acts as the administrator.
start_reference() { # HOST
  local home=$CLUSTER_DIR/reference name
  mkdir -p "$home"/{bin,run/pki,run/containerd}
  ln -sf "$programs"/* "$home/bin"
  ln -sf "$(command -v kubectl)" "$home/bin"
  cp "$CLUSTER_DIR/server/tls/ca.crt" "$home/run/pki"
  for name in admin node1; do cp "$KUBECONFIG" "$home/run/$name.kubeconfig"; done
  for name in kubelet containerd; do ln -s "$logs/$name.log" "$home/run"; done
  # remove_cgroups finds the pods by this name.
  ORACLE_NETNS=${CLUSTER_DIR##*/}-$1 PATH=$home/bin:$PATH ORACLE=$home \
    ORACLE_NODE_IP=${ADDRESS[$1]} ORACLE_KUBELET_CONFIG="
allowedUnsafeSysctls: [$UNSAFE_SYSCTLS]
clusterDNS: [10.96.0.10]
clusterDomain: cluster.local
eventRecordQPS: 1000
seccompDefault: true" on "$1" unshare --mount "$here/../../reference/cluster.sh" node-unshared "$REGISTRY"
}

isolate "$@"
# For runc in a user namespace.
chmod 711 "$CLUSTER_DIR"
# A layout without images: compare.py pushes its own.
touch "$CLUSTER_DIR/names.txt"
prepare_cluster "$CLUSTER_DIR"
power_on server
prepare_host node-1
prepare_host node-2
start_minik8s node-1 --node-name node-1 --allowed-unsafe-sysctls "$UNSAFE_SYSCTLS" --image-gc-high-threshold 100
start_reference node-2
expect 'both nodes are Ready' kubectl wait --for condition=Ready node/node-1 node/node1
for key in client-certificate-data client-key-data; do
  kubectl config view --raw -o "jsonpath={.users[0].user.$key}" | base64 -d
done >"$CLUSTER_DIR/admin.pem"
python3 -Bu "$here/compare.py" --cluster "$CLUSTER_DIR" --out "$logs" "${@:4}"
