# shellcheck shell=bash
# A registry, a server and nodes for the add-ons in the array ADDONS, and the steps that their test.sh files define.

suite=$(realpath "$(dirname "${BASH_SOURCE[0]}")/..")
built=$(realpath -m "$suite/../../../target/e2e/addons")
# shellcheck source=../../../lib/cluster.sh
. "$suite/../../lib/cluster.sh"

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
  local addon host layouts=()
  for addon in "${ADDONS[@]}"; do layouts+=("$built/$addon/images"); done
  prepare_cluster "${layouts[@]}"
  export HELM_{CACHE,CONFIG,DATA}_HOME="$CLUSTER_DIR/helm"
  mapfile -t NODES < <(seq -f node-%g "$(for_each_addon setting NODE_COUNT | sort -n | tail -n 1)")
  for_each_addon setting SERVER_FLAGS >"$CLUSTER_DIR/server.flags"
  for_each_addon setting AGENT_FLAGS >"$CLUSTER_DIR/agent.flags"
  for_each_addon setting LOADS_BPF >"$CLUSTER_DIR/loads-bpf"
  declare -p ADDONS NODES PATH KUBECONFIG KUBECACHEDIR "${!HELM_@}" binary logs >"$CLUSTER_DIR/variables"
  boot external
  for host in server "${NODES[@]}"; do power_on "$host"; done
  # With CNI plugins, they are not Ready before the add-on is installed.
  if grep -q -e --cni-conf "$CLUSTER_DIR/agent.flags"; then return; fi
  expect 'the nodes are Ready' kubectl wait --for=condition=Ready --timeout=0 node "${NODES[@]}"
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
