#!/bin/bash
# Measures how long requests fail when one of three nodes is lost, and when its pod is replaced. Prints a Markdown table
# of medians in seconds; `inf` means that requests still failed at the end. Each measurement takes about a minute.
#   FAULTS  default: cut-link power-loss cannot-send cannot-receive
#   CASES   the lost server's role and the failure detector's state; default: follower/on leader/on follower/off
#   RUNS    default: 1
# usage: failover.sh MINIK8S LOG-DIR
set -euo pipefail
shopt -s inherit_errexit
binary=${1:?usage: failover.sh MINIK8S LOG-DIR} logs=${2:?usage: failover.sh MINIK8S LOG-DIR}

measure() { # FAULT ROLE DETECTOR
  local run results='' column row="| $1 | $2 | $3 |" runs=${RUNS:-1}
  for run in $(seq "$runs"); do
    results+=$("$(dirname "$0")/failover/trial.sh" "$binary" "$logs/$1-$2-$3-$run" "$@")$'\n'
  done
  for column in 1 2 3 4 5; do
    row+=" $(printf %s "$results" | cut -d' ' -f$column | sort -g | sed -n "$((runs / 2 + 1))p") |"
  done
  echo "$row"
}

echo '| fault | lost server | detector | node port | ingress | load balancer | headless DNS | pod replaced |'
echo '|---|---|---|---|---|---|---|---|'
for case in ${CASES:-follower/on leader/on follower/off}; do
  for fault in ${FAULTS:-cut-link power-loss cannot-send cannot-receive}; do
    measure "$fault" "${case%/*}" "${case#*/}"
  done
done
echo "load average: $(cut -d' ' -f1 /proc/loadavg) on $(nproc) cores"
