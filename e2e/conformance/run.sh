#!/bin/bash
# Runs Kubernetes' end-to-end tests against the cluster of KUBECONFIG. Needs e2e.test, ginkgo and kubectl on the PATH.
#
# usage: run.sh --out DIR [OPTION...] [-- FLAGS OF e2e.test]
#   --out DIR      receives log.txt and results.tsv (name, result, seconds, first line of the failure)
#   --set NAME     conformance (default); extended: the other default tests, except those of not-applicable.txt;
#                  hpa: autoscaling on CPU; netpol: NetworkPolicies, without the tests that need SCTP sockets;
#                  full: all further tests of a default cluster, except those of not-in-full.txt;
#                  or a Ginkgo label filter, such as 'Feature: containsAny UserNamespacesSupport'
#   --area NAME    only the tests of an area of areas.txt
#   --focus REGEX  only tests whose names match; may be repeated, and all must match
#   --skip REGEX   no tests whose names match; may be repeated
#   --only FILE    only the tests named in the first column, such as the failures in an earlier results.tsv
#   --procs N      parallel processes (default 8)
#   --no-skips     count a test that skips itself as failed, as conformance, hpa and netpol always do
#   --list         print the selected tests instead of running them
#
# SPEC_TIMEOUT (default 10m, and 35m for full) limits each test, and SUITE_TIMEOUT (default 3h) the run.
# Exits with 0 only if every selected test passes. In the other sets, a test may also skip itself.
set -euo pipefail
here=$(dirname "$(realpath "$0")")

# `make update-kubernetes` sets this. Any other count means that e2e.test was built wrongly.
readonly CONFORMANCE_TESTS=462
# Linux limits one argument to 128 KiB, so the names are spread over several patterns.
readonly NAMES_PER_PATTERN=200
readonly EXTENDED='!Conformance && Feature: isEmpty && !Slow && !Disruptive && !Flaky && !Serial'

patterns_in() { grep -v '^#' "$here/$1" | cut -f1; }

fail() {
  echo "$*" >&2
  exit 2
}

set=conformance out='' only='' procs=8 list='' no_skips='' focus=() skip=() flags=()
while [ $# -gt 0 ]; do
  case $1 in
    --list) list=1; shift; continue ;;
    --no-skips) no_skips=1; shift; continue ;;
    --) flags=("${@:2}"); break ;;
    --out | --set | --area | --focus | --skip | --only | --procs) [ $# -ge 2 ] || fail "$1 needs a value" ;;
    *) fail "unknown argument $1"$'\n'"$(sed -n '4,16s/^# //p' "$0")" ;;
  esac
  case $1 in
    --out) out=$(realpath -m "$2") ;;
    --set) set=$2 ;;
    --focus) focus+=("$2") ;;
    --skip) skip+=("$2") ;;
    --only) only=$(cut -f1 "$2" | sort -u); [ -n "$only" ] || fail "--only: $2 names no test" ;;
    --procs) procs=$2 ;;
    --area)
      IFS=$'\t' read -r _ area_focus area_skip < <(awk -F'\t' -v name="$2" '$1 == name' "$here/areas.txt") ||
        fail "--area: $here/areas.txt has no area $2"
      focus+=("$area_focus")
      [ -z "$area_skip" ] || skip+=("$area_skip")
      ;;
  esac
  shift 2
done
[ -n "$out" ] || fail "--out is required"
case $set in
  conformance) labels=Conformance no_skips=1 ;;
  extended)
    labels=$EXTENDED
    mapfile -t -O ${#skip[@]} skip < <(patterns_in not-applicable.txt)
    ;;
  full)
    labels='!Conformance && !Flaky && !(Feature: containsAny OffByDefault)'
    mapfile -t -O ${#skip[@]} skip < <(patterns_in not-in-full.txt)
    flags+=(-storage.testdriver "$here/local-class.yaml")
    # The test of the longest restart back-off takes 27 minutes.
    : "${SPEC_TIMEOUT:=35m}"
    ;;
  hpa)
    labels='Feature: containsAny HPA' no_skips=1
    focus+=('scale resource: CPU.*(ReplicaSet light|CRD targetRef)')
    ;;
  netpol) labels='Feature: containsAny NetworkPolicy && !(Feature: containsAny SCTPConnectivity)' no_skips=1 ;;
  *) labels=$set ;;
esac
suite=$(command -v e2e.test) || fail "e2e.test is not on the PATH: use 'make conformance'"
log=$out/log.txt results=$out/results.tsv selected=$out/selected.txt

narrow() { # ARGUMENTS OF grep
  grep "$@" "$selected" >"$selected.new" || [ $? = 1 ]
  mv "$selected.new" "$selected"
}

list_tests() { # LABEL-FILTER
  rm -f "$out/dry-run.tsv"
  touch "$out/dry-run.tsv"
  "$suite" -ginkgo.dry-run -ginkgo.label-filter "$1" -provider=skeleton -kubeconfig "$KUBECONFIG" "${flags[@]}" \
    -minik8s.results "$out/dry-run.tsv" >"$log" 2>&1 || fail "failed to list the tests: $(tail -n 20 "$log")"
  cut -f1 "$out/dry-run.tsv" | sort -u
  rm "$out/dry-run.tsv"
}

# A dry run names the tests of the set, and the options narrow these down.
select_tests() {
  local pattern count
  list_tests "$labels" >"$selected"
  [ "$set" != full ] || list_tests "$EXTENDED" | grep -Ev -f <(patterns_in not-applicable.txt) | narrow -vFx -f -
  count=$(wc -l <"$selected")
  [ "$set" != conformance ] || [ "$count" = $CONFORMANCE_TESTS ] ||
    fail "e2e.test has $count conformance tests, expected $CONFORMANCE_TESTS"
  [ -z "$only" ] || narrow -Fx -f - <<<"$only"
  for pattern in "${focus[@]}"; do narrow -E -e "$pattern"; done
  for pattern in "${skip[@]}"; do narrow -E -v -e "$pattern"; done
  [ -s "$selected" ] || fail "no test matches"
}

run_tests() {
  local patterns=() names nodes
  while mapfile -t -n $NAMES_PER_PATTERN names && [ ${#names[@]} -gt 0 ]; do
    patterns+=("--focus=($(IFS='|'; echo "${names[*]}"))\$")
  done < <(sed 's/[][\\.+*?(){}|^$]/\\&/g' "$selected")
  # Only the first Ginkgo process counts the nodes itself. Without -num-nodes, tests in the others would skip.
  nodes=$(kubectl get nodes -o name | wc -l)
  : >"$results"
  echo "running $(wc -l <"$selected") tests in $procs processes; progress is in $results"
  ginkgo --no-color --procs "$procs" --timeout "${SUITE_TIMEOUT:-3h}" --grace-period 30s "${patterns[@]}" "$suite" -- \
    -kubeconfig "$KUBECONFIG" -provider=skeleton -num-nodes="$nodes" -disable-log-dump -e2e-output-dir "$out" \
    -node-schedulable-timeout=2m -system-pods-startup-timeout=1m -system-daemonsets-startup-timeout=1m \
    -minik8s.results "$results" -minik8s.spec-timeout "${SPEC_TIMEOUT:-10m}" "${flags[@]}" >"$log" 2>&1 </dev/null ||
    suite_status=$?
}

# Rewrites the results with one line for each selected test. A test without a result counts as failed.
summarize() {
  awk -F'\t' -v OFS='\t' 'FILENAME == ARGV[1] { result[$1] = $0; next }
    { print (($1 in result) ? result[$1] : $1 OFS "notrun" OFS 0 OFS "see log.txt") }' "$results" "$selected" >"$results.new"
  mv "$results.new" "$results"
  awk -F'\t' -v no_skips="$no_skips" '
    $2 == "passed" { passed++; next }
    $2 == "notrun" { notrun++; next }
    $2 == "skipped" { skipped++; if (!no_skips) next }
    { failures++; if ($2 != "skipped") failed++; print toupper($2) " " $1 ": " $4 }
    END { printf "%d of %d passed, %d failed, %d skipped, %d not run\n", passed, NR, failed, skipped, notrun
          exit (failures + notrun > 0) }' "$results"
}

mkdir -p "$out"
select_tests
if [ -n "$list" ]; then
  cat "$selected"
  exit
fi
suite_status=0
run_tests
echo "finished after $SECONDS s; the log is $log"
summarize
[ $suite_status = 0 ] || fail "every test passed, but ginkgo exited with $suite_status: see $log"
