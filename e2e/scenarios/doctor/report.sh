#!/bin/bash
# Runs the doctor for each case on the cluster of run.sh, and compares its findings with the case's expectation.
# usage: report.sh MINIK8S RESULTS [REGEX...]
set -euo pipefail
usage='usage: report.sh MINIK8S RESULTS [REGEX...]'
bin=$(readlink -f "${1:?$usage}")
results=${2:?$usage}
shift 2
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"
read -r netns kubeconfig <"$results/cluster"
[ -e "$kubeconfig" ] || { echo "the cluster of $results is gone: start one with run.sh --keep" >&2; exit 2; }

# A container that has just restarted takes a few seconds to fail again.
CHECK_ATTEMPTS=5

check_holds() {
  local attempt
  for ((attempt = 0; attempt < CHECK_ATTEMPTS; attempt++)); do
    if eval "$(header check)" >>"$results/$namespace.log" 2>&1; then return; fi
    sleep 2
  done
  return 1
}

# diagnose REPORT: saves and prints the open case's findings. The doctor's exit code is 1 if it has any.
diagnose() {
  on_host "$bin" doctor --kubeconfig "$kubeconfig" -n "$namespace" -o json >"$1" || true
  [ -s "$1" ] && jq -r '.findings[] | "  \(.severity) \(.rule)\(if .suspected then " (suspected)" else "" end): "
    + .cause, "    \(.evidence[]?)", (.change // empty | "    changed: \(.object.kind) \(.object.name): \(.summary)"),
    "    next: \(.nextCommand // empty)"' "$1"
}

judge() { # REPORT
  local pattern
  pattern=$(header expect)
  if [ -n "$(header healthy)" ]; then
    jq -r --arg warns "$(header warns)" 'def is_stated: $warns != "" and .severity == "warning" and .suspected
        and ([.rule, .cause, .evidence[]?] | join(" ") | test($warns));
      if .findings == [] then "quiet"
      elif all(.findings[]; is_stated) then "healthy, with a suspected warning"
      else "FAILED: false alarm" end' "$1"
  elif [ -n "$pattern" ]; then
    jq -r --arg pattern "$pattern" 'if any(.findings[]; [.cause, .evidence[]?] | join(" ") | test($pattern))
      then "as expected" else "FAILED: no finding matches" end' "$1"
  else
    jq -r 'if .findings == [] then "no expectation, silent" else "no expectation, reported" end' "$1"
  fi
}

select_cases "$@"
[ ${#cases[@]} != 0 ] || { echo "no YAML case matches $*" >&2; exit 2; }
verdicts=()
for file in "${cases[@]}"; do
  open_case "$file"
  echo "${file#"$suite"/}: $(header 'cause|healthy' | paste -sd' ')"
  if ! check_holds; then
    verdict='FAILED: the check does not hold'
  elif ! diagnose "$results/$namespace.json"; then
    verdict='FAILED: no report'
  else
    verdict=$(judge "$results/$namespace.json")
  fi
  printf '  => %s\n\n' "$verdict"
  verdicts+=("$verdict")
done
printf '%s\n' "${verdicts[@]}" | sort | uniq -c
[[ ${verdicts[*]} != *FAILED* ]]
