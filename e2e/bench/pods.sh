#!/bin/bash
# Measures the CPU and resident memory of an idle server and agent, the time to start and delete pods one at a time, and
# the memory once the cluster has many pods that are on no node. node.sh compares a node with the kubelet.
#
# usage: pods.sh MINIK8S LOAD
#
# IDLE     the seconds over which idle CPU is measured (default 60)
# RUNS     the number of runs of 20 pods, of which the medians are printed (default 5)
# OBJECTS  the number of pods that are on no node (default 10000)
set -euo pipefail
usage="usage: pods.sh MINIK8S LOAD"
bin=$(realpath -e "${1:?$usage}")
load=$(realpath -e "${2:?$usage}")
idle=${IDLE:-60} runs=${RUNS:-5} objects=${OBJECTS:-10000}

node=pods-$$
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"

generate() { in_ns "$load" -strict -kubeconfig "$dir/data/kubeconfig.yaml" -pids "$server,$agent" "$@"; }
memory() { echo "resident, $1: server $(rss_mb "$server") MB, agent $(rss_mb "$agent") MB"; }

start_pods() { # COUNT
  generate -n "$1" -c 1 ready | grep p50= ||
    { echo "FAILED: pods did not become Ready, or were not deleted" >&2; exit 1; }
}

idle_cpu() { # PID TICKS-BEFORE
  awk -v ticks=$(($(cpu_ticks "$1") - $2)) -v seconds="$idle" 'BEGIN { printf "%.2f%%", ticks / seconds }'
}

host_up
registry_up "$enter"
cluster_up
start_pods 1 >/dev/null
server_ticks=$(cpu_ticks "$server")
agent_ticks=$(cpu_ticks "$agent")
sleep "$idle"
echo "idle CPU over $idle s: server $(idle_cpu "$server" "$server_ticks")," \
  "agent $(idle_cpu "$agent" "$agent_ticks") of a core"
memory idle
for ((run = 0; run < runs; run++)); do start_pods 20; done | sed 's/^/minik8s /' >"$dir/results"
medians <"$dir/results"
memory "$((runs * 20)) pods later"
generate -n "$objects" create >/dev/null
memory "$objects pod objects"
