# shellcheck shell=bash
# The hosts of run.sh: a registry, a server and two nodes on one link, without a route to any other network.

: "${binary:?}" "${flannel:?}" "${logs:?}"
readonly ROUTER=10.77.0.254
declare -rA ADDRESS=([server]=10.77.0.1 [registry]=10.77.0.9 [node-1]=10.77.0.11 [node-2]=10.77.0.12)
# By host: the process that holds its namespaces, and its registry, server or agent.
declare -A host_pid daemon_pid

on() { # HOST COMMAND...
  nsenter --target "${host_pid[$1]}" --net --mount "${@:2}"
}

start() { # HOST COMMAND...
  # A shell's background jobs ignore SIGINT and SIGQUIT, and containers would inherit that.
  nsenter --target "${host_pid[$1]}" --net --mount env --default-signal "${@:2}" >>"$logs/$1.log" 2>&1 &
  daemon_pid[$1]=$!
}

stop() { # HOST
  kill "${daemon_pid[$1]}"
  wait "${daemon_pid[$1]}"
}

# A host has its own copy of the directories that the agent and CNI plugins write to.
add_host() { # NAME
  local pid path layers
  read -r pid < <(exec unshare --net --mount sh -c 'echo $$; exec sleep infinity')
  host_pid[$1]=$pid
  for path in /etc /opt /var/lib /var/log; do
    layers=$CLUSTER_DIR/overlays/$1$path
    mkdir -p "$layers"/{upper,work}
    on "$1" mount -t overlay -o "lowerdir=$path,upperdir=$layers/upper,workdir=$layers/work" overlay $path
  done
  on "$1" mount -t tmpfs tmpfs /run
  # Hide any CNI installation of this machine.
  for path in /etc/cni /opt/cni /var/lib/cni; do on "$1" mount --mkdir -t tmpfs tmpfs $path; done
  # As under systemd. unshare has already cut the propagation to the machine's mounts.
  on "$1" mount --make-rshared /
  ip link add "$1" up master switch type veth peer name eth0 netns "$pid"
  on "$1" ip -batch - <<IP
link set lo up
link set eth0 up
addr add ${ADDRESS[$1]}/24 dev eth0
route add default via $ROUTER
IP
}

start_registry() {
  local image registry=${ADDRESS[registry]}:5000
  cat >"$CLUSTER_DIR/registry.yaml" <<YAML
version: 0.1
log: {level: error}
storage: {filesystem: {rootdirectory: $CLUSTER_DIR/registry}}
http: {addr: "$registry"}
YAML
  cat >"$CLUSTER_DIR/registries.yaml" <<YAML
mirrors:
  ghcr.io: {endpoint: ["http://$registry"]}
  docker.io: {endpoint: ["http://$registry"]}
YAML
  start registry docker-registry serve "$CLUSTER_DIR/registry.yaml"
  expect 'the registry is ready' curl --fail --max-time 5 "http://$registry/v2/"
  while read -r image; do
    on registry skopeo --insecure-policy copy --quiet --dest-tls-verify=false \
      "oci:$flannel/images:$image" "docker://$registry/$image"
  done <"$flannel/images/names.txt"
}

start_agent() { # NODE
  start "$1" "$binary" agent --join "https://${ADDRESS[server]}:6443" --token "$(<"$CLUSTER_DIR/server/token")" \
    --data-dir "$CLUSTER_DIR/$1" --registries "$CLUSTER_DIR/registries.yaml" --resolv-conf '' \
    --node-name "$1" --node-ip "${ADDRESS[$1]}" --cni-conf /etc/cni/net.d
}

start_cluster() {
  local host
  export KUBECONFIG=$CLUSTER_DIR/server/kubeconfig.yaml KUBECACHEDIR=$CLUSTER_DIR/kubectl-cache
  unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
  mkdir -p "$logs"
  ip link add switch up type bridge
  ip addr add $ROUTER/24 dev switch
  for host in "${!ADDRESS[@]}"; do
    add_host "$host"
    : >"$logs/$host.log"
  done
  start_registry
  start server "$binary" server --data-dir "$CLUSTER_DIR/server" --advertise-address "${ADDRESS[server]}"
  expect 'the server is ready' kubectl get --raw /readyz
  start_agent node-1
  start_agent node-2
}
