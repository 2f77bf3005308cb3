#!/bin/bash
# Prints the doctor's findings, and the end of the cluster's log.
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"

# About one screen, so that the findings stay in view.
readonly LOG_LINES=40
# The runner gives a cancelled job five minutes, in which the cluster must also be removed.
readonly DOCTOR_TIMEOUT_SECONDS=120

data_dir=$(cluster_field dataDir)
[ -n "$data_dir" ] || exit 0

echo "The doctor's findings in cluster $CLUSTER_NAME:"
# It exits with 1 if it has any.
"${sudo[@]}" timeout $DOCTOR_TIMEOUT_SECONDS "$binary" doctor --name "$CLUSTER_NAME" || true

printf '\nThe end of %s:\n' "$data_dir/dev.log"
"${sudo[@]}" tail --lines $LOG_LINES "$data_dir/dev.log" || true
