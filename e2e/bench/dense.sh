#!/bin/bash
# Fills one node with pods, restarts its agent and reboots its host. After each step every pod must answer through a
# Service. Prints the cost per pod, and fails if a pod takes more memory than on a node with a tenth of them.
#
# usage: dense.sh MINIK8S
#
# PODS             the number of pods, from 10 to the 253 that a node's /24 has addresses for (default 250)
# STEADY_SECONDS   how long CPU is measured (default 30)
# TIMEOUT_SECONDS  how long the pods may take to become Ready (default 300)
set -euo pipefail
bin=$(realpath -e "${1:?usage: dense.sh MINIK8S}")
: "${PODS:=250}"

# shellcheck source=node/lib.sh
. "$(dirname "$0")/node/lib.sh"
require_positive PODS
((PODS >= 10 && PODS <= 253)) || { echo "PODS must be from 10 to 253" >&2; exit 2; }
export MINIK8S_MAX_PODS=$PODS

# Prints the PID of each container's main process, and that of its shim.
pod_pids() {
  local parents
  parents=$(shims | paste -sd,)
  ps --ppid "$parents" --sort pid -o pid=,ppid=,args= | awk '/httpd/ { print $1, $2 }'
}

# The agent's counters start at zero, so this shows that a new agent has run both probes of every pod.
all_probed() {
  local metrics
  metrics=$(k get --raw "/api/v1/nodes/$node/proxy/metrics/probes") &&
    [ "$(grep -c '^prober_probe_total{.*result="successful".*} [1-9]' <<<"$metrics")" = $((2 * PODS)) ] && return
  sleep 2
  return 1
}

restart_agent() { # SIGNAL
  local pids version
  pids=$(pod_pids)
  [ "$(wc -l <<<"$pids")" = "$PODS" ] || fail "found $(wc -l <<<"$pids") of $PODS containers"
  version=$(k get --raw '/api/v1/pods?limit=1' | jq -r .metadata.resourceVersion)
  kill "-$1" "$agent"
  soon test ! -e "/proc/$agent"
  agent_up
  disown "$agent"
  soon all_probed
  run_program dense check "$PODS" 0 || fail "the pods do not work after SIG$1"
  [ "$(pod_pids)" = "$pids" ] || fail "containers or shims have other PIDs after SIG$1"
  # The watch replays every change since before the signal, however briefly it lasted.
  k get --raw "/api/v1/pods?watch=true&timeoutSeconds=2&resourceVersion=$version" |
    jq -r '.object | select(any(.status.conditions[]; .type == "Ready" and .status == "True") | not).metadata.name' \
      >"$dir/not-ready"
  [ ! -s "$dir/not-ready" ] || fail "pods lost Ready after SIG$1, such as $(head -n 1 "$dir/not-ready")"
  echo "ok: no pod is disturbed when the agent restarts after SIG$1"
}

boot
run_program dense fill "$PODS" || fail "filling the node"
run_program dense check "$PODS" 0 || fail "the pods do not work"
echo "ok: $PODS pods answer through a Service, and logs and exec work"

restart_agent TERM
restart_agent KILL

host_down
rm -rf --one-file-system "$dir/run"
boot
run_program dense check "$PODS" 1 || fail "the pods do not work after a reboot"
echo "ok: every pod restarts once after a reboot, and works"
