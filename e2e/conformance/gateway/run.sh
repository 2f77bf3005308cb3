#!/bin/bash
# Installs the Gateway API's standard channel in the cluster of KUBECONFIG, and runs its conformance suite for all
# Gateway profiles, with the features that the GatewayClass lists in its status. Needs gateway.test, kubectl and go on
# the PATH, and must run on a node, because some gateways only have a cluster IP. Exits with 0 only if no test fails.
#
# usage: run.sh OUT [FLAGS OF gateway.test, such as -run-test HTTPRouteSimpleSameNamespace]
#   OUT  receives log.txt and report.yaml
set -euo pipefail
out=$(realpath -m "${1:?usage: run.sh OUT [FLAGS OF gateway.test]}")
shift
module=$(go -C "$(dirname "$0")" list -m -f '{{.Dir}}' sigs.k8s.io/gateway-api)
mkdir -p "$out"
rm -f "$out/report.yaml"

kubectl apply --server-side -f "$module/config/crd/standard" >/dev/null
kubectl wait --for=create --timeout=2m gatewayclass/minik8s >/dev/null
kubectl wait --for=condition=Accepted --timeout=2m gatewayclass/minik8s >/dev/null

echo "running the Gateway API suite; the log is $out/log.txt"
status=0
gateway.test -test.v -test.timeout "${SUITE_TIMEOUT:-3h}" -gateway-class minik8s -cleanup-base-resources=false \
  -conformance-profiles GATEWAY-HTTP,GATEWAY-GRPC,GATEWAY-TLS,GATEWAY-TCP,GATEWAY-UDP \
  -report-output "$out/report.yaml" \
  -organization minik8s -project minik8s -version dev -url https://minik8s.invalid -contact none "$@" >"$out/log.txt" 2>&1 ||
  status=$?
[ $status = 0 ] || grep -e '--- FAIL' "$out/log.txt" || tail -n 20 "$out/log.txt"
awk '/^    --- / { count[$2]++ }
  END { printf "%d passed, %d failed, %d skipped\n", count["PASS:"], count["FAIL:"], count["SKIP:"]; exit !count["PASS:"] }' "$out/log.txt"
exit $status
