#!/bin/bash
# One client's writes, node registration and scheduling, against ours and, in the same run, against the original; medians of RUNS runs (default 5).
# usage: load.sh MINIK8S LOAD [ORACLE]     (ORACLE: e2e/reference/cluster.sh, after `make reference`)
set -euo pipefail
usage="usage: load.sh MINIK8S LOAD [ORACLE]"
bin=$(readlink -f "${1:?$usage}"); load=$(readlink -f "${2:?$usage}"); oracle=${3:-}; runs=${RUNS:-5}
. "$(dirname "$0")/lib.sh"
[ -z "$oracle" ] || trap '"$oracle" down; tear_down' EXIT

tests() { # whose, then how to run it...
  local who=$1; shift
  { "$@" -n 2000 -c 1 create; "$@" -n 2000 -c 1 delete
    "$@" -nodes 1000 nodes; "$@" -n 5000 schedule; } | sed "s/^ */$who /" | tee -a "$dir/results"
}
ours() { in_ns "$load" -kubeconfig "$dir/data/kubeconfig.yaml" -pids "$server" "$@"; }
theirs() { "$oracle" in "$load" -pids "$(cat "$ORACLE"/run/{etcd,apiserver,kcm,scheduler}.pid | paste -sd,)" "$@"; }

host_up
for ((run = 1; run <= runs; run++)); do
  server_up
  tests ours ours
  kill -TERM $server; wait $server || true; server=; rm -rf "$dir/data"
  [ -n "$oracle" ] || continue
  "$oracle" up >/dev/null; tests theirs theirs; "$oracle" down
done
echo "medians of $runs runs:"; medians <"$dir/results"
