#!/bin/bash
# Builds Prometheus, its operator and kube-state-metrics, and copies the manifests and alerts that they ship.
# shellcheck source=../lib/build.sh
. "$(dirname "$0")/../lib/build.sh"

export GOTOOLCHAIN=go1.27.3
readonly OPERATOR=github.com/prometheus-operator/prometheus-operator@v0.95.2
readonly STATE_METRICS=k8s.io/kube-state-metrics/v2@v2.21.0
# The operator's go.mod requires this release, as the module version v0.315.1.
readonly PROMETHEUS_TAG=v3.15.1
# Prometheus requires this version, and does not compile with the operator's.
readonly MEMORY_LIMIT=github.com/KimMachineGun/automemlimit@v0.7.5

# With one set of dependencies, the Kubernetes libraries compile once.
build() { # PACKAGE IMAGE [FLAG...]
  local name
  name=$(basename "${2%:*}")
  go_build $OPERATOR "$1" "$name/bin/$name" "${@:3}"
  image "$2" --layers base "$name" --entrypoint "/bin/$name" --user 65534
}

go_require $OPERATOR $STATE_METRICS
# This comes first, because Go raises the shared versions only when it loads the package.
build "${STATE_METRICS%@*}" "registry.k8s.io/kube-state-metrics/kube-state-metrics:${STATE_METRICS#*@}"
build ./cmd/operator "quay.io/prometheus-operator/prometheus-operator:${OPERATOR#*@}"
build ./cmd/prometheus-config-reloader "quay.io/prometheus-operator/prometheus-config-reloader:${OPERATOR#*@}"

copy=$(module_copy $OPERATOR)
go -C "$copy" mod edit -print -replace "${MEMORY_LIMIT%@*}=$MEMORY_LIMIT" >"$copy/prometheus.mod"
cp "$copy/go.sum" "$copy/prometheus.sum"
build github.com/prometheus/prometheus/cmd/prometheus quay.io/prometheus/prometheus:$PROMETHEUS_TAG \
  -modfile prometheus.mod -tags remove_all_sd,enable_kubernetes_sd

mkdir "$out/operator"
cp -r --no-preserve=mode "$(module_dir $OPERATOR)"/{bundle.yaml,example/{mixin,rbac}} "$out/operator"
cp -r --no-preserve=mode "$(module_dir $STATE_METRICS)/examples" "$out/kube-state-metrics"
