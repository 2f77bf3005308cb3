#!/bin/bash
# Starts a cluster, and runs the cases with real programs and then the YAML cases. See README.md.
# usage: run.sh MINIK8S IMAGE RESULTS [--keep] [REGEX...]
set -euo pipefail
usage='usage: run.sh MINIK8S IMAGE RESULTS [--keep] [REGEX...]'
bin=$(readlink -f "${1:?$usage}")
image=$(realpath "${2:?$usage}")
results=$(realpath -m "${3:?$usage}")
shift 3
keep=false
if [ "${1:-}" = --keep ]; then keep=true; shift; fi

# For the steps of all cases together. It covers a container's fifth restart.
STEP_SECONDS=${STEP_SECONDS:-240}
# The doctor gives a new object time to start. Without this wait, a healthy case would pass for being new.
SETTLE_SECONDS=${SETTLE_SECONDS:-60}

# shellcheck source=cluster.sh
. "$(dirname "$0")/cluster.sh"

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

run_yaml_cases() { # [REGEX...]
  local file
  for file in "${cases[@]}"; do
    open_case "$file"
    k create -f "$file" >"$results/$namespace.log"
    steps_done[$namespace]=0
  done
  echo "created ${#cases[@]} cases after $SECONDS s"
  run_steps || status=1
  echo "ran their steps after $SECONDS s"
  sleep "$SETTLE_SECONDS"
  "$suite/report.sh" "$bin" "$results" "$@" || status=1
}

select_cases "$@"
programs=$(python3 -B "$suite/programs/run_cases.py" --list "$@")
[ -n "$programs" ] || [ ${#cases[@]} != 0 ] || { echo "no case matches $*" >&2; exit 2; }
start_cluster
status=0
[ -z "$programs" ] || run_python run_cases.py "$@" || status=1
[ ${#cases[@]} = 0 ] || run_yaml_cases "$@"
[ -z "$programs" ] || [ ${#cases[@]} = 0 ] || cat "$results/programs.txt"
if $keep; then
  echo "The cluster runs until Ctrl-C or 'kill $$'. Run another doctor with: $suite/report.sh MINIK8S $results $*"
  while kill -0 "$server"; do sleep 1; done
fi
exit $status
