#!/bin/bash
# The machines of docs/tutorials/first-cluster.md.
set -euo pipefail
# shellcheck source=../lib.sh
. "$(dirname "$0")/../lib.sh"

# shellcheck disable=SC2119
start_internet
add_machine master 10.0.0.1
add_machine worker-1 10.0.0.2
add_machine worker-2 10.0.0.3
add_machine laptop 10.0.0.50
allow_ssh laptop master
follow_page
