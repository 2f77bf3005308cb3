#!/bin/bash
# Starts a cluster, brings the cases into their stated condition, and runs report.sh. See README.md.
# usage: run.sh MINIK8S RESULTS [--keep] [REGEX...]
set -euo pipefail
usage='usage: run.sh MINIK8S RESULTS [--keep] [REGEX...]'
bin=$(readlink -f "${1:?$usage}")
results=$(realpath -m "${2:?$usage}")
shift 2
keep=false
if [ "${1:-}" = --keep ]; then keep=true; shift; fi

# For the steps of all cases together. It covers a container's fifth restart.
STEP_SECONDS=${STEP_SECONDS:-240}
# The doctor gives a new object time to start. Without this wait, a healthy case would pass for being new.
SETTLE_SECONDS=${SETTLE_SECONDS:-60}

node=doctor-$$-node
# shellcheck source=../bench/lib.sh
. "$(dirname "$0")/../bench/lib.sh"
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"
netns=$ns
kubeconfig=$dir/data/kubeconfig.yaml
namespace=default

start_cluster() {
  local image
  host_up
  registry_up "$enter"
  # With the tag latest, every restart would pull.
  for image in busybox nginx; do push_image "oci:$dir/images/oci:$image" "library/$image:1" on_host; done
  # An upstream name server, so that an unknown name gets NXDOMAIN and not a timeout.
  on_host dnsmasq --conf-file=/dev/null --pid-file --no-resolv --no-hosts --address=/#/ \
    --bind-interfaces --listen-address=10.78.0.1
  echo 'nameserver 10.78.0.1' >"$dir/resolv.conf"
  server_up
  MINIK8S_RESOLV_CONF=$dir/resolv.conf MINIK8S_MAX_PODS=250 agent_up
  disown "$server" "$agent"
  soon k wait --for=condition=Ready "node/$node"
}

# Runs the open case's remaining steps and its check, up to the first that fails.
declare -A steps_done
advance() {
  local steps step
  mapfile -t steps < <(header 'step|check')
  for step in "${steps[@]:${steps_done[$namespace]}}"; do
    { echo "+ $step"; eval "$step"; } >>"$results/$namespace.log" 2>&1 || return 1
    steps_done[$namespace]=$((${steps_done[$namespace]} + 1))
  done
}

run_steps() {
  local deadline=$((SECONDS + STEP_SECONDS)) waiting=("${cases[@]}") index
  while [ ${#waiting[@]} != 0 ] && [ $SECONDS -lt $deadline ]; do
    sleep 3
    for index in "${!waiting[@]}"; do
      open_case "${waiting[index]}"
      if advance; then unset 'waiting[index]'; fi
    done
  done
  [ ${#waiting[@]} = 0 ] || { echo "steps timed out, see the logs in $results: ${waiting[*]##*/}" >&2; return 1; }
}

select_cases "$@"
mkdir -p "$results"
start_cluster
echo "$netns $kubeconfig" >"$results/cluster"
for file in "${cases[@]}"; do
  open_case "$file"
  k create -f "$file" >"$results/$namespace.log"
  steps_done[$namespace]=0
done
echo "created ${#cases[@]} cases after $SECONDS s"
status=0
run_steps || status=1
echo "ran their steps after $SECONDS s"
sleep "$SETTLE_SECONDS"
"$suite/report.sh" "$bin" "$results" "$@" || status=1
if $keep; then
  echo "The cluster runs until Ctrl-C or 'kill $$'. Run another doctor with: $suite/report.sh MINIK8S $results $*"
  while kill -0 "$server"; do sleep 1; done
fi
exit $status
