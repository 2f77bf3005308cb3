#!/bin/bash
# Builds the Kubernetes project's CSI sidecars.
#
# usage: sidecars.sh DIRECTORY
set -euo pipefail
[ $# = 1 ] || { echo "usage: sidecars.sh DIRECTORY" >&2; exit 2; }
out=$(realpath -m "$1") here=$(dirname "$(realpath "$0")")
module=$(mktemp -d)
trap 'rm -rf "$module"' EXIT

project=github.com/kubernetes-csi
commands=(
  "$project"/node-driver-registrar/cmd/csi-node-driver-registrar@v1.3.1-0.20261123145223-94d9281501c9
  "$project"/external-provisioner/v6/cmd/csi-provisioner@v6.4.1
  "$project"/external-attacher/v4/cmd/csi-attacher@v4.13.1
  "$project"/external-resizer/v2/cmd/csi-resizer@v2.3.1
  "$project"/external-snapshotter/v8/cmd/{csi-snapshotter,snapshot-controller}@v8.7.1
)

cd "$module"
cp "$here"/go.{mod,sum} .
# Their libraries are held at the versions of e2e.test, so that Go's build cache serves both.
awk '$2 == "=>" { replaced[$1] }
  $2 ~ /^v[0-9]/ && !($1 in replaced) && !/container-storage-interface/ { print "replace", $1, "=>", $1, $2 }' \
  "$here/go.mod" >>go.mod
go get "${commands[@]}" $project/external-snapshotter/client/v8@v8.7.0
CGO_ENABLED=0 go build -ldflags '-s -w' -o "$out/" "${commands[@]%@*}"
