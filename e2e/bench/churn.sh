#!/bin/bash
# Creates and deletes namespaces, pods, Services and CRDs with objects, in rounds. Prints what has grown in the server
# and the node since the warm-up, and fails if something countable leaks.
#
# usage: churn.sh MINIK8S
#
# ROUNDS           the number of rounds after the warm-up, at least 2 (default 30)
# PODS             the number of pods in each round (default 100)
# TIMEOUT_SECONDS  how long a round's objects may take to become Ready, or to be deleted (default 300)
set -euo pipefail
bin=$(realpath -e "${1:?usage: churn.sh MINIK8S}")
: "${ROUNDS:=30}" "${PODS:=100}"

# shellcheck source=node/lib.sh
. "$(dirname "$0")/node/lib.sh"
require_positive ROUNDS PODS
[ "$ROUNDS" -ge 2 ] || { echo "ROUNDS must be at least 2" >&2; exit 2; }

MINIK8S_MAX_PODS=$PODS boot
run_program churn "$dir" "$node" "$ROUNDS" "$PODS"
