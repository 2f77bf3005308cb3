#!/bin/bash
# Records ../testdata/kubectl from minik8s, whose messages are its own. Each file needs its version of kubectl, named
# kubectl.1.N, on the PATH or beside kubectl.
# usage: record-kubectl.sh MINIK8S
set -euo pipefail
bin=$(realpath "${1:?usage: record-kubectl.sh MINIK8S}")
e2e=$(realpath "$(dirname "$0")/..")
PATH=$PATH:$(dirname "$(realpath "$(command -v kubectl)")")

# The newest comes first, because the other files hold only what differs from it.
mapfile -t versions < <(basename -s .txt "$e2e"/testdata/kubectl/*.txt | sort -rV)
for version in "${versions[@]}"; do
  command -v "kubectl.$version" >/dev/null ||
    { echo "put kubectl.$version on the PATH, or delete e2e/testdata/kubectl/$version.txt" >&2; exit 1; }
done

# Each version needs a new cluster, with the flags of ../tests/hosts/golden.rs.
record() ( # VERSION
  node=kubectl
  # shellcheck source=../bench/lib.sh
  . "$e2e/bench/lib.sh"
  host_up
  in_ns "$bin" server --data-dir "$dir/data" --advertise-address 10.78.0.1 --controllers '*,-helm' \
    >"$dir/server.log" 2>&1 &
  disown
  soon k get storageclass local
  soon k get serviceaccount default
  KUBECTL=kubectl.$1 REWRITE=1 in_ns "$e2e/differential/kubectl.sh" "$dir/data/kubeconfig.yaml" "$e2e/testdata/kubectl"
)

for version in "${versions[@]}"; do
  record "$version"
done
