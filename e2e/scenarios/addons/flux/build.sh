#!/bin/bash
# Builds Flux's source, kustomize and helm controllers, and copies the kustomizations that they ship.
# shellcheck source=../lib/build.sh
. "$(dirname "$0")/../lib/build.sh"

export GOTOOLCHAIN=go1.27.3
readonly SOURCE=github.com/fluxcd/source-controller@v1.10.3
readonly OTHERS=(github.com/fluxcd/kustomize-controller@v1.10.3 github.com/fluxcd/helm-controller@v1.7.3)
# The go.mod files of both other controllers pin this version.
readonly KUSTOMIZE_VERSION=v0.21.1

packages git
# With one set of dependencies, the Kubernetes libraries and the cloud SDKs compile once instead of three times.
go_require $SOURCE "${OTHERS[@]}"
for library in sigs.k8s.io/kustomize/{api,kyaml}; do
  go -C "$(module_copy $SOURCE)" mod edit -replace "$library=$library@$KUSTOMIZE_VERSION"
done

for module in $SOURCE "${OTHERS[@]}"; do
  name=$(basename "${module%@*}")
  go_build $SOURCE "${module%@*}" "$name/usr/local/bin/$name"
  image "fluxcd/$name:${module#*@}" --layers base "$name" --entrypoint "$name" --user 65534:65534
  cp -r --no-preserve=mode "$(module_dir "$module")/config" "$out/$name"
done
