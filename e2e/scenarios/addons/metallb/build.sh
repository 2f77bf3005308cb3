#!/bin/bash
# Builds MetalLB's controller and speaker, and copies its manifest without FRR.
# shellcheck source=../lib/build.sh
. "$(dirname "$0")/../lib/build.sh"

export GOTOOLCHAIN=go1.27.3
readonly MODULE=go.universe.tf/metallb@v0.16.2

for name in controller speaker; do
  go_build $MODULE ./$name $name/$name
  image "quay.io/metallb/$name:${MODULE#*@}" --layers $name --entrypoint /$name
done
install -m 644 "$(module_dir $MODULE)/config/manifests/metallb-native.yaml" "$out"
