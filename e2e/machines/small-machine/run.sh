#!/bin/bash
# Boots a virtual machine without swap, which runs a file of scenarios/. Its gateway serves the images and a release,
# and runs Helm.
#
# usage: run.sh MINIK8S ROOTFS APPS SCENARIO LOG [FLAG OF THE SERVER IN full-store...]
#
# ROOTFS is from ../hosts/rootfs.sh, and APPS from ../../scenarios/doctor/image/build.sh. MEMORY_MIB (default 256) is
# the size of the machine.
set -euo pipefail
[ $# -ge 5 ] || { sed -n '2,8s/^# \?//p' "$0" >&2; exit 2; }
here=$(dirname "$(realpath "$0")")
binary=$1 rootfs=$2 apps=$3 scenario=$4 log=$5
# shellcheck source=../install/gateway.sh
. "$here/../install/gateway.sh"

"$here/../../images.sh" "$dir/images"
"$here/release.sh" "$binary" "$dir/release"
start_gateway "$dir/release" "oci:$dir/images/oci:nginx"
push_image "oci:$dir/images/oci:busybox" library/busybox:1
push_image "oci:$apps:apps" library/apps:1
if [ "$scenario" = applications ]; then
  python3 "$here/../../bench/pull_image.py" "$dir/large" 500
  push_image "oci:$dir/large" library/large:1
fi
PYTHONPATH=$here/../../.. python3 -B "$here/releases.py" 10.0.2.2 10.0.2.15 2>"$dir/releases.log" &
for flag in "${@:6}"; do echo "$flag"; done >"$dir/server.flags"
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=web.test \
  -addext subjectAltName=DNS:web.test -keyout "$dir/tls.key" -out "$dir/tls.crt" 2>/dev/null
kubectl create secret tls web --cert "$dir/tls.crt" --key "$dir/tls.key" --dry-run=client -o yaml >"$dir/secret.yaml"
sed "s/^# memory: .*/# memory: ${MEMORY_MIB:-256}/" "$here/scenarios/$scenario.sh" >"$dir/scenario.sh"

mkdir -p "$(dirname "$log")"
TAP=tap0 timeout --foreground 1h "$here/../hosts/boot.sh" "$binary" "$rootfs" "$dir/scenario.sh" \
  "$dir"/{registries.yaml,secret.yaml,tls.crt,server.flags,release/test.pub} "$here"/{apps.yaml,machine.sh} \
  "$here/../../manifests/web-app.yaml" "$here/../install/steps.sh" \
  </dev/null | sed -u 's/\r//g' | tee "$log" | { grep --line-buffered -aE '^(ok|FAILED|memory)' || true; }
grep -qax 'scenario passed' "$log" || { echo "FAILED: see $log" >&2; exit 1; }
