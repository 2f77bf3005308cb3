#!/bin/bash
# Builds Kyverno's controllers, and copies the manifest that it ships. The module lacks three of the chart's subcharts.
# shellcheck source=../lib/build.sh
. "$(dirname "$0")/../lib/build.sh"

export GOTOOLCHAIN=go1.27.3
readonly MODULE=github.com/kyverno/kyverno@v1.19.1
readonly PROGRAMS=(kyverno kyverno-init {background,cleanup,reports}-controller)

for name in "${PROGRAMS[@]}"; do
  go_build $MODULE "./cmd/$name" "$name/$name" -ldflags "-s -w -X ${MODULE%@*}/pkg/version.BuildVersion=${MODULE#*@}"
done
for name in "${PROGRAMS[@]}"; do
  image "reg.kyverno.io/kyverno/${name/-init/pre}" --layers base "$name" --entrypoint "/$name" --user 65532
done
module=$(module_dir $MODULE)
cp -r --no-preserve=mode "$module"/{config/install-latest-testing.yaml,charts/kyverno-policies} "$out"
