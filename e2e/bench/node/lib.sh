# shellcheck shell=bash
# Shared by node.sh, churn.sh and dense.sh: a one-node cluster on a host of its own, and the programs in this folder.

node=$(basename "$0" .sh)-$$
programs=$(dirname "$0")/node
# shellcheck source=e2e/bench/lib.sh
. "$(dirname "$0")/lib.sh"

# Another process that runs the same file would take a share of its pages, and lower the node's PSS.
cp "$bin" "$dir/minik8s"
bin=$dir/minik8s

require_positive() { # VARIABLE...
  local name
  for name; do
    [[ ${!name} =~ ^[1-9][0-9]*$ ]] || { echo "$name must be a positive integer" >&2; exit 2; }
  done
}

fail() { # MESSAGE
  grep -hE 'WARN|ERROR|panicked' "$dir"/{server,agent}.log | tail -n 20 >&2 || true
  echo "FAILED: $1" >&2
  exit 1
}

boot() {
  host_up
  registry_up "$enter"
  server_up
  agent_up
  # Otherwise the shell reports it when they are killed.
  disown "$server" "$agent"
  soon k wait --for=condition=Ready "node/$node"
}

run_program() { # NAME ARGUMENT...
  KUBECONFIG=$dir/data/kubeconfig.yaml KUBECACHEDIR=$dir/kubectl PODS_CGROUP=/minik8s/$(<"$dir/node/agent/id") \
    in_ns python3 -u "$programs/$1.py" "${@:2}"
}
