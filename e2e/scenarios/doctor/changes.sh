#!/bin/bash
# Starts a cluster, and scores the doctor on random changes to a working application. See README.md.
set -euo pipefail
usage='usage: changes.sh MINIK8S IMAGE RESULTS --seed N --changes N'
bin=$(readlink -f "${1:?$usage}")
image=$(realpath "${2:?$usage}")
results=$(realpath -m "${3:?$usage}")
# shellcheck source=cluster.sh
. "$(dirname "$0")/cluster.sh"

start_cluster
run_python run_changes.py "${@:4}"
