#!/bin/bash
# Runs Python on the router of ../../lib/hosts.sh, where it can boot hosts and import this package as e2e.bench.growth.
# All processes that it sees are its own, and all are removed when it ends.
#
# usage: isolated.sh ARGUMENT-OF-PYTHON...
set -euo pipefail
here=$(dirname "$(realpath "$0")")
# shellcheck source=../../lib/hosts.sh
. "$here/../../lib/hosts.sh"

isolate "$@"
create_network
export ROUTER
PYTHONPATH=$here/../../.. python3 -Bu "$@"
