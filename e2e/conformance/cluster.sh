#!/bin/bash
# Starts a registry, a server and two nodes, runs a command on the first node's host with KUBECONFIG set, and removes the
# cluster. Exits with the command's status. The hosts are network namespaces without a route to any other network.
#
# usage: cluster.sh MINIK8S IMAGES LOGS COMMAND...
#   IMAGES  an OCI layout from mkimage.py; the registry serves it as a mirror of registry.k8s.io and docker.io
#   LOGS    a directory for the logs of the registry, the server and the agents
#
# VM_ROOTFS names a directory from ../hosts/rootfs.sh. With it, the only node is a virtual machine, and the command runs
# on the server's host.
# EXTERNAL_ETCD names an etcd binary. With it, three etcd members are the datastore of two servers.
set -euo pipefail
[ $# -ge 4 ] || { sed -n '2,11s/^# \?//p' "$0" >&2; exit 2; }
[ -x "$1" ] || { echo "$1 is not an executable: run 'make suite-build'" >&2; exit 2; }
binary=$(realpath "$1") images=$(realpath "$2") logs=$(realpath -m "$3")

readonly REGISTRY=10.77.0.9 SERVER=10.77.0.1 SECOND_SERVER=10.77.0.2 ROUTER=10.77.0.254
declare -rA ETCD_MEMBERS=([etcd-1]=10.77.0.21 [etcd-2]=10.77.0.22 [etcd-3]=10.77.0.23)
declare -rA NODES=([node-1]=10.77.0.11 [node-2]=10.77.0.12 [vm]=10.77.0.13)
# The host IDs for the user namespaces of the virtual machine's 110 pods.
readonly SUBORDINATE_IDS=kubelet:$((1000 * 65536)):$((110 * 65536))
# Far more than an idle machine needs, so that a busy one does not fail the run.
readonly START_TIMEOUT_SECONDS=300
# The kernel releases a cgroup shortly after its last process has exited. Attempts are 0.1 s apart.
readonly CGROUP_REMOVAL_ATTEMPTS=100

# Processes, mounts and networks end with the namespaces. Only cgroups and files outlive them.
remove_cluster() {
  local id_file attempt cgroups
  { kill -KILL %% && wait; } 2>/dev/null || true
  for id_file in "$CLUSTER_DIR"/*/agent/id; do
    [ -s "$id_file" ] || continue
    for ((attempt = 0; attempt < CGROUP_REMOVAL_ATTEMPTS; attempt++)); do
      mapfile -t cgroups < <(find /sys/fs/cgroup -depth -type d -path "*/minik8s/$(<"$id_file")*" 2>/dev/null)
      [ ${#cgroups[@]} -gt 0 ] || break
      rmdir "${cgroups[@]}" 2>/dev/null || sleep 0.1
    done
  done
  rm -rf --one-file-system "$CLUSTER_DIR"
}

# The script runs itself again as the init process of new namespaces, which end even if this shell is killed.
if [ $$ != 1 ] || [ -z "${CLUSTER_DIR:-}" ]; then
  CLUSTER_DIR=$(mktemp -d /tmp/m8s-conformance-XXXXXX)
  export CLUSTER_DIR
  setpriv --pdeathsig KILL unshare --pid --mount-proc --net --kill-child env --default-signal "$0" "$@" &
  trap remove_cluster EXIT
  trap 'exit 130' HUP INT TERM
  wait $!
  exit
fi
shift 3

# `ip netns exec` would hide the cgroup mounts.
on() { # HOST COMMAND...
  nsenter --net="/run/netns/$1" "${@:2}"
}

start() { # HOST COMMAND...
  # A shell's background jobs ignore SIGINT and SIGQUIT, and containers would inherit that.
  on "$1" env --default-signal "${@:2}" >"$logs/$1.log" 2>&1 &
}

wait_for() { # HOST CONDITION...
  local deadline=$((SECONDS + START_TIMEOUT_SECONDS)) pid=$!
  until "${@:2}" >/dev/null 2>&1; do
    if [ $SECONDS -ge $deadline ] || ! kill -0 "$pid" 2>/dev/null; then
      echo "$1 did not become ready; $logs/$1.log ends with:" >&2
      tail -n 20 "$logs/$1.log" >&2
      exit 1
    fi
    sleep 0.2
  done
}

add_host() { # NAME ADDRESS
  ip netns add "$1"
  ip link add "$1" up master switch type veth peer name eth0 netns "$1"
  ip -n "$1" link set lo up
  ip -n "$1" link set eth0 up
  ip -n "$1" addr add "$2/24" dev eth0
  ip -n "$1" route add default via $ROUTER
}

start_registry() {
  local image
  cat >"$CLUSTER_DIR/registry.yaml" <<YAML
version: 0.1
log: {level: error}
storage: {filesystem: {rootdirectory: $CLUSTER_DIR/registry}}
http: {addr: "$REGISTRY:5000"}
YAML
  cat >"$CLUSTER_DIR/registries.yaml" <<YAML
mirrors:
  registry.k8s.io: {endpoint: ["http://$REGISTRY:5000"]}
  docker.io: {endpoint: ["http://$REGISTRY:5000"]}
YAML
  add_host registry $REGISTRY
  start registry docker-registry serve "$CLUSTER_DIR/registry.yaml"
  wait_for registry on registry curl --fail --max-time 5 "http://$REGISTRY:5000/v2/"
  while read -r image; do
    on registry skopeo --insecure-policy copy --quiet --dest-tls-verify=false "oci:$images:$image" "docker://$REGISTRY:5000/$image"
  done <"$images/names.txt"
}

start_server() { # NAME ADDRESS FLAG...
  add_host "$1" "$2"
  start "$1" "$binary" server --data-dir "$CLUSTER_DIR/$1" --advertise-address "$2" "${@:3}"
  wait_for "$1" on "$1" kubectl --server "https://$2:6443" get --raw /readyz
}

start_servers_on_etcd() {
  local name url peers='' endpoints=''
  for name in "${!ETCD_MEMBERS[@]}"; do
    add_host "$name" "${ETCD_MEMBERS[$name]}"
    peers+=,$name=http://${ETCD_MEMBERS[$name]}:2380
    endpoints+=,http://${ETCD_MEMBERS[$name]}:2379
  done
  for name in "${!ETCD_MEMBERS[@]}"; do
    url=http://${ETCD_MEMBERS[$name]}
    start "$name" "$EXTERNAL_ETCD" --name "$name" --data-dir "$CLUSTER_DIR/$name" --initial-cluster "${peers#,}" \
      --{listen,advertise}-client-urls="$url:2379" --{listen,initial-advertise}-peer-urls="$url:2380"
  done
  wait_for "$name" on "$name" curl --fail --max-time 5 "$url:2379/health"
  start_server server $SERVER --datastore-endpoint "${endpoints#,}"
  start_server server-2 $SECOND_SERVER --datastore-endpoint "${endpoints#,}" \
    --join "https://$SERVER:6443" --token-file "$CLUSTER_DIR/server/server-token"
  # The tests use the second server, and the controllers run on the first.
  KUBECONFIG=$CLUSTER_DIR/server-2/kubeconfig.yaml
}

start_node() { # NAME
  add_host "$1" "${NODES[$1]}"
  start "$1" "$binary" agent --join "https://$SERVER:6443" --token "$(<"$CLUSTER_DIR/server/token")" \
    --data-dir "$CLUSTER_DIR/$1" --run-dir "$CLUSTER_DIR/$1-run" --registries "$CLUSTER_DIR/registries.yaml" \
    --node-name "$1" --node-ip "${NODES[$1]}"
  wait_for "$1" on server kubectl wait --for=condition=Ready "node/$1"
}

start_vm_node() {
  local hosts
  hosts=$(dirname "$0")/../hosts
  ip tuntap add vm mode tap
  ip link set vm up master switch
  echo "ADDRESS=${NODES[vm]} ROUTER=$ROUTER SERVER_URL=https://$SERVER:6443" >"$CLUSTER_DIR/cluster.env"
  # A test of user namespaces looks up the node's range on the host where the test itself runs.
  echo "$SUBORDINATE_IDS" >"$CLUSTER_DIR/subids"
  mount --bind "$CLUSTER_DIR/subids" /etc/subuid
  mount --bind "$CLUSTER_DIR/subids" /etc/subgid
  TAP=vm "$hosts/boot.sh" "$binary" "$VM_ROOTFS" "$hosts/agent.sh" \
    "$CLUSTER_DIR"/{cluster.env,subids,registries.yaml,server/token} >"$logs/vm.log" 2>&1 &
  wait_for vm on server kubectl wait --for=create node/vm
  wait_for vm on server kubectl wait --for=condition=Ready node/vm
}

export KUBECONFIG=$CLUSTER_DIR/server/kubeconfig.yaml KUBECACHEDIR=$CLUSTER_DIR/kubectl-cache
unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
mkdir -p "$logs"
for private in /run/netns /run/minik8s-claims; do
  mkdir -p $private
  mount -t tmpfs tmpfs $private
done
# As under systemd. unshare has already cut the propagation to the machine's mounts.
mount --make-rshared /
ip link add switch up type bridge
ip addr add $ROUTER/24 dev switch

start_registry
if [ -n "${EXTERNAL_ETCD:-}" ]; then
  start_servers_on_etcd
else
  start_server server $SERVER
fi
if [ -n "${VM_ROOTFS:-}" ]; then
  start_vm_node
  on server "$@"
else
  start_node node-1
  start_node node-2
  on node-1 "$@"
fi
