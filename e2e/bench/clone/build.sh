#!/bin/bash
# Builds the images of ../clone.sh, and renders cert-manager's Helm chart.
# shellcheck source=../../scenarios/addons/lib/build.sh
. "$(dirname "$0")/../../scenarios/addons/lib/build.sh"

readonly VERSION=v1.21.3
readonly MODULE=github.com/cert-manager/cert-manager@$VERSION

packages postgresql-15
"$root/e2e/images.sh" database postgres
image postgres:15 --layers base database/db --env PATH=/usr/lib/postgresql/15/bin:/bin --user 999:999

copy=$(module_copy $MODULE)
# With the library versions of the other suites, most packages are in Go's build cache.
mapfile -t libraries < <(
  for suite in scenarios/envtest conformance; do go -C "$root/e2e/$suite" mod edit -json; done |
    jq -r --argjson own "$(go -C "$copy" mod edit -json)" \
      '(.Require[], .Replace[]?.New) | select(.Path | IN($own.Require[].Path))
        | "-replace=\(.Path)=\(.Path)@\(.Version)"'
)
go -C "$copy" mod edit "${libraries[@]}"
cp "$here/cert_manager.go" "$copy"
go_build $MODULE cert_manager.go program
# `make lint` lacks the module in which this file compiles.
go -C "$copy" vet -mod=mod cert_manager.go
# As in upstream's images, each program is in a layer of its own.
for program in controller webhook cainjector; do
  install -D program $program/$program
  image quay.io/jetstack/cert-manager-$program:$VERSION --layers $program --user 1000 --entrypoint /$program
done

helm package --version $VERSION --app-version $VERSION "$copy/deploy/charts/cert-manager"
helm template cert-manager cert-manager-$VERSION.tgz --namespace cert-manager \
  --set crds.enabled=true,startupapicheck.enabled=false >cert-manager.yaml
mv cert-manager.yaml "$out"
