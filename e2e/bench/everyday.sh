#!/bin/bash
# Measures the CPU, client wait and memory of common API requests. Prints Markdown tables, and each run's figures on stderr.
#
# usage: everyday.sh MINIK8S LOAD [ORACLE]     without ORACLE it measures only minik8s
#
# N      the number of pods, and of custom resources (default 10000)
# RUNS   the number of runs, of which the tables have the medians (default 3)
# MODES  the pods (default "varied replicas"): `varied` all differ, `replicas` share a template in groups of ten, and
#        `identical` all share one small template
set -euo pipefail
usage="usage: everyday.sh MINIK8S LOAD [ORACLE]"
bin=$(realpath -e "${1:?$usage}")
load=$(realpath -e "${2:?$usage}")
oracle=${3:-} n=${N:-10000} runs=${RUNS:-3}
read -ra modes <<<"${MODES:-varied replicas}"

readonly TESTS=(create get list1 list relist pages table metadata select field patch apply memory fanout custom delete peak)
declare -rA MODE_FLAGS=([varied]=-varied [replicas]="-varied -replicas=10" [identical]=-varied=false)

[[ $n =~ ^[1-9][0-9]*$ && $runs =~ ^[1-9][0-9]*$ ]] || { echo "N and RUNS must be positive integers" >&2; exit 2; }
for mode in "${modes[@]}"; do
  [ -n "${MODE_FLAGS[$mode]:-}" ] || { echo "unknown mode '$mode': choose from ${!MODE_FLAGS[*]}" >&2; exit 2; }
done

node=everyday-$$
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"
[ -z "$oracle" ] || trap '"$oracle" down || true; tear_down' EXIT

measure() { # SERVER MODE COMMAND...
  local flags
  read -ra flags <<<"${MODE_FLAGS[$2]}"
  "${@:3}" -strict -settle -n "$n" "${flags[@]}" "${TESTS[@]}" | sed -u "s/^/$1 /" | tee -a "$dir/$2.results" >&2
}

measure_minik8s() { # MODE
  server_up
  measure minik8s "$1" in_ns "$load" -kubeconfig "$dir/data/kubeconfig.yaml" -pids "$server" ||
    { tail -n 20 "$dir/server.log" >&2; exit 1; }
  kill "$server"
  wait "$server" || true
  server=
  rm -rf "$dir/data"
}

measure_kubernetes() { # MODE
  local pids
  "$oracle" up >/dev/null
  # The controllers create this ServiceAccount once they have started.
  soon "$oracle" in kubectl get serviceaccount default
  pids=$(cat "$ORACLE"/run/{etcd,apiserver,kcm,scheduler}.pid | paste -sd,)
  measure Kubernetes "$1" "$oracle" in "$load" -pids "$pids"
  "$oracle" down
}

host_up
for mode in "${modes[@]}"; do
  for ((run = 1; run <= runs; run++)); do
    echo "$mode, run $run of $runs; $(load_average)" >&2
    measure_minik8s "$mode"
    [ -z "$oracle" ] || measure_kubernetes "$mode"
  done
  printf '### %s pods, %s (median of %s)\n\n' "$n" "$mode" "$runs"
  python3 "$(dirname "$0")/everyday_tables.py" <"$dir/$mode.results"
done
