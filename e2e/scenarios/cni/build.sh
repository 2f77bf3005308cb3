#!/bin/bash
# Builds Flannel's programs from its Go module into DIR. Copies its manifest there last, which marks DIR as complete.
#
# usage: build.sh VERSION DIR
set -euo pipefail
[ $# = 2 ] || { echo "usage: build.sh VERSION DIR" >&2; exit 2; }
module=github.com/flannel-io/flannel@$1 out=$(realpath -m "$2")
mkdir -p "$out"
cd "$out"
go mod download "$module"
rm -rf source
cp -r --no-preserve=mode "$(go list -m -f '{{.Dir}}' "$module")" source
# The manifest selects the VXLAN backend. That for Tencent Cloud is left out, because not every module proxy has its SDK.
sed -i '\|/pkg/backend/tencentvpc"|d' source/main.go
# The UDP backend does not compile without cgo.
CGO_ENABLED=1 go -C source build -buildvcs=false -ldflags '-s -w' -o "$out/" . ./cmd/install_conf
cp source/Documentation/kube-flannel.yml .
