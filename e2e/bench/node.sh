#!/bin/bash
# Measures a node's memory, CPU and pod start, empty and full. Prints Markdown tables, and each run's figures on stderr.
# Each run has a new cluster, one at a time. Fails if a pod does not become Ready, loses Ready or restarts.
#
# usage: node.sh MINIK8S LOAD [ORACLE]     without ORACLE it measures only minik8s
#
# RUNS             the number of runs, of which the tables have the medians (default 3)
# PODS             the number of pods on the full node (default 100)
# MANIFEST         the workload, with one `replicas: N` and the image busybox:latest (default node/workload.yaml)
# STEADY_SECONDS   how long CPU is measured (default 30)
# TIMEOUT_SECONDS  how long the pods may take to become Ready (default 300)
set -euo pipefail
usage="usage: node.sh MINIK8S LOAD [ORACLE]"
bin=$(realpath -e "${1:?$usage}")
load=$(realpath -e "${2:?$usage}")
oracle=${3:-}
manifest=$(realpath -e "${MANIFEST:-$(dirname "$0")/node/workload.yaml}")
: "${RUNS:=3}" "${PODS:=100}"

# shellcheck source=node/lib.sh
. "$(dirname "$0")/node/lib.sh"
require_positive RUNS PODS
[ -z "$oracle" ] || trap '"$oracle" down || true; tear_down' EXIT

measure_minik8s() {
  MINIK8S_MAX_PODS=$PODS boot
  run_program measure "$load" "$manifest" "$PODS" >>"$dir/minik8s.runs" || fail "minik8s did not run the workload"
  host_down
  rm -rf --one-file-system "$dir"/{data,node,run}
}

measure_reference() {
  local netns=${ORACLE_NETNS:-oracle}
  "$oracle" up >/dev/null
  registry_up nsenter "--net=/var/run/netns/$netns"
  "$oracle" node >/dev/null
  # The controllers create this ServiceAccount once they have started.
  soon "$oracle" in kubectl get serviceaccount default
  if ! KUBECACHEDIR=$dir/kubectl PODS_CGROUP=/$netns/kubepods \
    "$oracle" in python3 "$programs/measure.py" "$load" "$manifest" "$PODS" >>"$dir/reference.runs"; then
    tail -n 10 "$ORACLE"/run/{containerd,kubelet}.log >&2
    echo "FAILED: the reference did not run the workload, so there is nothing to compare with" >&2
    exit 1
  fi
  registries_down
  "$oracle" down
}

for ((run = 1; run <= RUNS; run++)); do
  for system in minik8s ${oracle:+reference}; do
    echo "$system, run $run of $RUNS; $(load_average)" >&2
    "measure_$system"
  done
done
printf '### A node with %s pods (median of %s)\n\n' "$PODS" "$RUNS"
python3 "$programs/report.py" "$PODS" "$dir/minik8s.runs" ${oracle:+"$dir/reference.runs"}
