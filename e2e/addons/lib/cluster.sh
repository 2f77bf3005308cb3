# shellcheck shell=bash
# A registry, a server and nodes for the add-ons in the array ADDONS, and the steps that their test.sh files define.

: "${binary:?}" "${logs:?}"
suite=$(realpath "$(dirname "${BASH_SOURCE[0]}")/..")
built=$(realpath -m "$suite/../../target/e2e/addons")
# shellcheck source=../../lib/isolate.sh
. "$suite/../lib/isolate.sh"
# shellcheck source=../../lib/hosts.sh
. "$suite/../lib/hosts.sh"

readonly REGISTRY=${ADDRESS[registry]}:5000 PID_FILE=/run/minik8s.pid

# Runs a command with an add-on's test.sh, in a subshell so that the names of several add-ons do not clash.
# shellcheck disable=SC2034,SC2317
step() ( # ADD-ON COMMAND...
  here=$suite/$1
  out=$built/$1
  work=$CLUSTER_DIR/addons/$1
  SERVER_FLAGS=() AGENT_FLAGS=() NODE_COUNT=2
  addon_verify() { :; }
  mkdir -p "$work"
  # shellcheck source=/dev/null
  . "$here/test.sh"
  "${@:2}"
)

for_each_addon() { # COMMAND...
  local addon
  for addon in "${ADDONS[@]}"; do step "$addon" "$@"; done
}

# Prints the values of a variable of test.sh, one per line.
setting() { # VARIABLE
  local values="$1[@]" value
  for value in "${!values}"; do printf '%s\n' "$value"; done
}

start_cluster() {
  local host
  export KUBECONFIG=$CLUSTER_DIR/server/kubeconfig.yaml KUBECACHEDIR=$CLUSTER_DIR/kubectl-cache
  export HELM_{CACHE,CONFIG,DATA}_HOME="$CLUSTER_DIR/helm"
  unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
  mapfile -t NODES < <(seq -f node-%g "$(for_each_addon setting NODE_COUNT | sort -n | tail -n 1)")
  for_each_addon setting SERVER_FLAGS >"$CLUSTER_DIR/server.flags"
  for_each_addon setting AGENT_FLAGS >"$CLUSTER_DIR/agent.flags"
  for_each_addon setting LOADS_BPF >"$CLUSTER_DIR/loads-bpf"
  declare -p ADDONS NODES PATH KUBECONFIG KUBECACHEDIR "${!HELM_@}" binary logs >"$CLUSTER_DIR/variables"
  create_network
  boot external
  start_registry
  for host in server "${NODES[@]}"; do power_on "$host"; done
  # With CNI plugins, they are not Ready before the add-on is installed.
  if grep -q -e --cni-conf "$CLUSTER_DIR/agent.flags"; then return; fi
  expect 'the nodes are Ready' kubectl wait --for=condition=Ready --timeout=0 node "${NODES[@]}"
}

start_registry() {
  local addon image
  cat >"$CLUSTER_DIR/registry.yaml" <<YAML
version: 0.1
log: {level: error}
storage: {filesystem: {rootdirectory: $CLUSTER_DIR/registry}}
http: {addr: "$REGISTRY"}
YAML
  echo "mirrors: {'*': {endpoint: ['http://$REGISTRY']}}" >"$CLUSTER_DIR/registries.yaml"
  boot registry
  start registry docker-registry serve "$CLUSTER_DIR/registry.yaml"
  expect 'the registry is ready' curl --fail --max-time 5 "http://$REGISTRY/v2/"
  for addon in "${ADDONS[@]}"; do
    while read -r image; do
      on registry skopeo --insecure-policy copy --quiet --dest-tls-verify=false \
        "oci:$built/$addon/images:$image" "docker://$REGISTRY/$image"
    done <"$built/$addon/images/names.txt"
  done
}

start_minik8s() { # HOST [FLAG...]
  local arguments flags
  if [ "$1" = server ]; then
    arguments=(server --advertise-address "${ADDRESS[server]}")
    mapfile -t flags <"$CLUSTER_DIR/server.flags"
  else
    arguments=(agent --join "https://${ADDRESS[server]}:6443" --token-file "$CLUSTER_DIR/server/token")
    mapfile -t flags <"$CLUSTER_DIR/agent.flags"
  fi
  MINIK8S_REGISTRIES=$CLUSTER_DIR/registries.yaml \
    start "$1" sh -c "echo \$\$ >$PID_FILE; exec \"\$@\"" sh "$binary" "${arguments[@]}" "${flags[@]}" "${@:2}"
  if [ "$1" = server ]; then
    expect 'the server is ready' kubectl --server "https://${ADDRESS[server]}:6443" get --raw /readyz
  else
    expect "the agent of $1 listens" prints LISTEN on "$1" ss --listening --tcp 'sport = 10250'
  fi
}

# Containers keep running.
stop_minik8s() { # HOST
  local pid
  pid=$(on "$1" cat $PID_FILE)
  on "$1" kill "$pid"
  expect "minik8s stops on $1" on "$1" test ! -e "/proc/$pid"
}

restart_minik8s() { # HOST [FLAG...]
  stop_minik8s "$1"
  start_minik8s "$@"
}

power_on() { # HOST [FLAG...]
  boot "$1"
  start_minik8s "$@"
}

reboot_host() { # HOST
  power_off "$1"
  power_on "$1"
}

save_logs() {
  local host
  timeout 30 kubectl get nodes,pods,events -A -o wide >"$logs/objects.log" 2>&1 || true
  for host in server "${NODES[@]}"; do
    cp -rLT "$CLUSTER_DIR/$host/agent/logs" "$logs/pods" 2>/dev/null || true
  done
}

# Ends a run with --keep.
finish() { touch "$CLUSTER_DIR/finished"; }
