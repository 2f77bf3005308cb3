#!/bin/bash
# Starts a registry, a server and two nodes, runs a command on the first node's host with KUBECONFIG set, and removes the
# cluster. Exits with the command's status. The hosts are network namespaces without a route to any other network.
#
# usage: cluster.sh MINIK8S IMAGES LOGS COMMAND...
#   IMAGES  an OCI layout from mkimage.py; the registry serves it as a mirror of registry.k8s.io and docker.io
#   LOGS    a directory for the logs of the registry, the server and the agents
#
# VM_ROOTFS names a directory from ../machines/hosts/rootfs.sh. With it, the only node is a virtual machine, and the
# command runs on the server's host.
# EXTERNAL_ETCD names an etcd binary. With it, three etcd members are the datastore of two servers.
# If IMAGES is that of the set "full", the cluster is dual-stack, and has a load balancer pool, the snapshot controller and
# three nodes, each with its own process 1, /run and /var. The command then runs on the server's host, or on CLIENT_HOST.
set -euo pipefail
[ $# -ge 4 ] || { sed -n '2,13s/^# \?//p' "$0" >&2; exit 2; }
[ -x "$1" ] || { echo "$1 is not an executable: run 'make suite-build'" >&2; exit 2; }
binary=$(realpath "$1") images=$(realpath "$2") logs=$(realpath -m "$3")
here=$(dirname "$(realpath "$0")")
. "$here/../lib/isolate.sh"
. "$here/../lib/network.sh"
. "$here/../lib/registry.sh"

readonly REGISTRY=10.77.0.9:5000 SERVER=10.77.0.1 SECOND_SERVER=10.77.0.2 ROUTER=10.77.0.254
declare -rA ETCD_MEMBERS=([etcd-1]=10.77.0.21 [etcd-2]=10.77.0.22 [etcd-3]=10.77.0.23)
declare -rA NODES=([node-1]=10.77.0.11 [node-2]=10.77.0.12 [vm]=10.77.0.13 [node-3]=10.77.0.14)
# The host IDs for the user namespaces of the virtual machine's 110 pods.
readonly SUBORDINATE_IDS=kubelet:$((1000 * 65536)):$((110 * 65536))

isolate "$@"
shift 3

start() { # HOST COMMAND...
  # A shell's background jobs ignore SIGINT and SIGQUIT, and containers would inherit that.
  in_netns "$1" env --default-signal "${@:2}" >"$logs/$1.log" 2>&1 &
}

wait_for() { # HOST CONDITION...
  wait_for_daemon "$logs/$1.log" "${@:2}"
}

start_registry() {
  add_netns registry "${REGISTRY%:*}"
  serve_registry "$CLUSTER_DIR" "$logs/registry.log" in_netns registry
  mirror_config registry.k8s.io docker.io >"$CLUSTER_DIR/registries.yaml"
  push_layout "$images"
}

start_server() { # NAME ADDRESS FLAG...
  add_netns "$1" "$2"
  start "$1" "$binary" server --data-dir "$CLUSTER_DIR/$1" --advertise-address "$2" "${@:3}"
  wait_for "$1" in_netns "$1" kubectl --server "https://$2:6443" get --raw /readyz
}

start_servers_on_etcd() {
  local name url peers='' endpoints=''
  for name in "${!ETCD_MEMBERS[@]}"; do
    add_netns "$name" "${ETCD_MEMBERS[$name]}"
    peers+=,$name=http://${ETCD_MEMBERS[$name]}:2380
    endpoints+=,http://${ETCD_MEMBERS[$name]}:2379
  done
  for name in "${!ETCD_MEMBERS[@]}"; do
    url=http://${ETCD_MEMBERS[$name]}
    start "$name" "$EXTERNAL_ETCD" --name "$name" --data-dir "$CLUSTER_DIR/$name" --initial-cluster "${peers#,}" \
      --{listen,advertise}-client-urls="$url:2379" --{listen,initial-advertise}-peer-urls="$url:2380"
  done
  wait_for "$name" in_netns "$name" curl --fail --max-time 5 "$url:2379/health"
  start_server server $SERVER --datastore-endpoint "${endpoints#,}"
  start_server server-2 $SECOND_SERVER --datastore-endpoint "${endpoints#,}" \
    --join "https://$SERVER:6443" --token-file "$CLUSTER_DIR/server/server-token"
  # The tests use the second server, and the controllers run on the first.
  KUBECONFIG=$CLUSTER_DIR/server-2/kubeconfig.yaml
}

start_node() { # NAME
  add_netns "$1" "${NODES[$1]}"
  start "$1" "$binary" agent --join "https://$SERVER:6443" --token "$(<"$CLUSTER_DIR/server/token")" \
    --data-dir "$CLUSTER_DIR/$1" --run-dir "$CLUSTER_DIR/$1-run" --registries "$CLUSTER_DIR/registries.yaml" \
    --node-name "$1" --node-ip "${NODES[$1]}"
  wait_for "$1" in_netns server kubectl wait --for=condition=Ready "node/$1"
}

# The tests of storage enter the mount namespace of a node's process 1, and drivers keep their state in /var and /run.
start_full_node() { # NAME
  local address=${NODES[$1]} var=$CLUSTER_DIR/$1-var
  local ipv6=fd77::${address##*.}
  add_netns "$1" "$address"
  in_netns "$1" ip addr add "$ipv6/64" dev eth0 nodad
  in_netns "$1" ip route add default via fd77::254
  mkdir -p "$var"/{lib,log,tmp}
  ln -s ../run "$var/run"
  start "$1" unshare --pid --fork --mount-proc --uts bash -ec \
    "hostname $1; mount --bind $var /var; mount -t tmpfs run /run; mount --make-rshared /; \"\$@\"; exit" init \
    "$binary" agent --join "https://$SERVER:6443" --token-file "$CLUSTER_DIR/server/token" \
    --data-dir "$CLUSTER_DIR/$1" --registries "$CLUSTER_DIR/registries.yaml" --node-name "$1" --node-ip "$address,$ipv6"
  wait_for "$1" in_netns server kubectl wait --for=condition=Ready "node/$1"
}

start_full_cluster() {
  local name
  ip addr add fd77::254/64 dev switch nodad
  start_server server $SERVER --cluster-cidr 10.244.0.0/16,fd00:10:244::/56 \
    --service-cidr 10.96.0.0/16,fd00:10:96::/112 --load-balancer-pool 10.77.0.100-10.77.0.199,fd77::1000/120
  for name in node-{1,2,3}; do start_full_node "$name"; done
  in_netns server kubectl apply --filename "$images/addons" >/dev/null
}

start_vm_node() {
  local hosts=$here/../machines/hosts
  ip tuntap add vm mode tap
  ip link set vm up master switch
  echo "ADDRESS=${NODES[vm]} ROUTER=$ROUTER SERVER_URL=https://$SERVER:6443" >"$CLUSTER_DIR/cluster.env"
  # A test of user namespaces looks up the node's range on the host where the test itself runs.
  echo "$SUBORDINATE_IDS" >"$CLUSTER_DIR/subids"
  mount --bind "$CLUSTER_DIR/subids" /etc/subuid
  mount --bind "$CLUSTER_DIR/subids" /etc/subgid
  TAP=vm "$hosts/boot.sh" "$binary" "$VM_ROOTFS" "$hosts/agent.sh" \
    "$CLUSTER_DIR"/{cluster.env,subids,registries.yaml,server/token} >"$logs/vm.log" 2>&1 &
  wait_for vm in_netns server kubectl wait --for=create node/vm
  wait_for vm in_netns server kubectl wait --for=condition=Ready node/vm
}

export KUBECONFIG=$CLUSTER_DIR/server/kubeconfig.yaml
mkdir -p "$logs"
for private in /run/netns /run/minik8s-claims; do
  mkdir -p $private
  mount -t tmpfs tmpfs $private
done
# As under systemd. unshare has already cut the propagation to the machine's mounts.
mount --make-rshared /
create_switch $ROUTER

start_registry
if [ -d "$images/addons" ]; then
  start_full_cluster
  # On a node, a UDP packet to a load balancer without endpoints fails with EPERM, which the tests do not expect.
  in_netns "${CLIENT_HOST:-server}" "$@"
  exit
fi
if [ -n "${EXTERNAL_ETCD:-}" ]; then
  start_servers_on_etcd
else
  start_server server $SERVER
fi
if [ -n "${VM_ROOTFS:-}" ]; then
  start_vm_node
  in_netns server "$@"
else
  start_node node-1
  start_node node-2
  in_netns node-1 "$@"
fi
