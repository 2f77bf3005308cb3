#!/bin/bash
# Devices in a virtual machine, whose kernel has version 2 of the cgroups alone: from a device plugin, and from a driver of claimed
# devices. Both are the Kubernetes project's examples, built from its Go modules. By hand, as root on Debian with Go; takes some
# minutes:
#   e2e/machines/vm/devices.sh target/release/minik8s [PROGRAMS]
# PROGRAMS is a directory in which the built programs stay for the next time.
set -euo pipefail
binary=$(realpath "${1:?usage: devices.sh MINIK8S [PROGRAMS]}")
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
programs=${2:-$dir/programs}; mkdir -p "$programs"; programs=$(realpath "$programs")
cd "$(dirname "$0")"
export CGO_ENABLED=0
build() { # name, module, version, package; Kubernetes' own parts have a version of their own
  [ -e "$programs/$1" ] && return
  mkdir "$dir/$1"
  (
    cd "$dir/$1"
    go mod init example.com/build
    go mod edit -require="$2@$3"
    from=$(go mod download -json "$2@$3" | grep -o '"GoMod": "[^"]*' | cut -d'"' -f4)
    sed -n 's|.*\(k8s.io/[a-z-]*\) => ./staging.*|\1|p' "$from" | sort -u | while read -r part; do
      go mod edit -replace="$part=$part@v0${3#v1}"
    done
    go build -mod=mod -trimpath -ldflags='-s -w' -o "$programs/$1" "$2/$4"
  )
}
build device-plugin k8s.io/kubernetes v1.35.0 test/images/sample-device-plugin
build dra-driver sigs.k8s.io/dra-example-driver v0.3.0 cmd/dra-example-kubeletplugin
./boot.sh "$binary" devices-steps devices.yaml "$programs"/{device-plugin,dra-driver} | tee "$dir/said"
grep -q 'fine: nothing is left' "$dir/said"
