#!/bin/bash
# Runs a program, or a function of lib/ or ../../lib/, in the network of a running cluster.
#
# usage: enter.sh CLUSTER-DIR COMMAND...
#   such as `kubectl get pods -A`, `on node-1 ip route`, `step flux addon_check` or `finish`
set -euo pipefail
if [ $# -lt 2 ] || [ ! -e "$1/variables" ]; then
  sed -n '2,5s/^# \?//p' "$0" >&2
  exit 2
fi
if [ "${CLUSTER_DIR:-}" != "$1" ]; then
  pid=$(<"$1/unshare.pid")
  CLUSTER_DIR=$1 exec nsenter --target "$pid" --net --mount --pid="/proc/$pid/ns/pid_for_children" \
    env --chdir "$PWD" "$0" "$@"
fi
unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
# shellcheck source=/dev/null
. "$1/variables"
# shellcheck source=lib/cluster.sh
. "$(dirname "$0")/lib/cluster.sh"
. "$suite/lib/recovery.sh"
"${@:2}"
