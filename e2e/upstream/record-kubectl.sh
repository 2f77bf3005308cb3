#!/bin/bash
# Records ../testdata/kubectl from minik8s, whose messages are its own. It needs kubectl and kubectl.1.20 of
# target/tools/bin on the PATH.
# usage: record-kubectl.sh MINIK8S
set -euo pipefail
bin=$(realpath "${1:?usage: record-kubectl.sh MINIK8S}")
e2e=$(realpath "$(dirname "$0")/..")

# Each version needs a new cluster, with the flags of ../tests/hosts/golden.rs.
record() ( # KUBECTL
  node=kubectl
  # shellcheck source=../bench/lib.sh
  . "$e2e/bench/lib.sh"
  host_up
  in_ns "$bin" server --data-dir "$dir/data" --advertise-address 10.78.0.1 --controllers '*,-helm' \
    >"$dir/server.log" 2>&1 &
  disown
  soon k get storageclass local
  soon k get serviceaccount default
  KUBECTL=$1 REWRITE=1 in_ns "$e2e/differential/api/kubectl.sh" "$dir/data/kubeconfig.yaml" "$e2e/testdata/kubectl"
)

# The newest comes first, because the other file holds only what differs from it.
rm -f "$e2e"/testdata/kubectl/*.txt
record kubectl
record kubectl.1.20
