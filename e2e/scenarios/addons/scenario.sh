#!/bin/bash
# Tests built add-ons on one new cluster, for run.sh.
#
# usage: [KEEP=1] scenario.sh MINIK8S LOGS NAME[+NAME...]
set -euo pipefail
[ $# = 3 ] || { sed -n '2,4s/^# \?//p' "$0" >&2; exit 2; }
binary=$1 logs=$2
IFS=+ read -ra ADDONS <<<"$3"
# shellcheck source=lib/cluster.sh
. "$(dirname "$0")/lib/cluster.sh"
. "$suite/lib/recovery.sh"

on_exit() {
  save_logs
  [ -n "${KEEP:-}" ] || return 0
  echo "The cluster keeps running. Use: $suite/enter.sh $CLUSTER_DIR COMMAND..., and at last the command 'finish'."
  until [ -e "$CLUSTER_DIR/finished" ]; do sleep 1; done
}

isolate "$@"
trap on_exit EXIT
start_cluster
for_each_addon addon_install
if [[ $3 != *+* ]]; then
  for_each_addon addon_verify
  for_each_addon addon_check
else
  check_recovery
fi
echo "$3 passed in $SECONDS s"
