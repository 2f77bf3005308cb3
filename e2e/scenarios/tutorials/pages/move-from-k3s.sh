#!/bin/bash
# The machine of docs/tutorials/move-from-k3s.md. Its k3s is a stand-in: see ../doubles/k3s.sh.
set -euo pipefail
# shellcheck source=../lib.sh
. "$(dirname "$0")/../lib.sh"

# shellcheck disable=SC2119
start_internet
add_machine homelab 10.0.0.1
add_program homelab k3s-server "$binary"
add_program homelab k3s-kubectl "$(type -P kubectl)"
for name in k3s kubectl k3s-killall.sh; do add_program homelab $name "$suite/doubles/k3s.sh"; done
# Only the cgroups of a data directory in CLUSTER_DIR are removed at the end.
mkdir "$CLUSTER_DIR/k3s"
on homelab mount --mkdir --bind "$CLUSTER_DIR/k3s" /var/lib/rancher/k3s/server
on homelab k3s install <"$suite/../migration/k3s.yaml" >"$logs/k3s-install.log"
start homelab k3s provision
follow_page
