#!/bin/bash
# Runs the envtest suite against minik8s and against kube-apiserver with etcd, and then measures the start of both.
# Everything runs as the user nobody, in a network namespace of its own.
#
# usage: run.sh MINIK8S TEST_BINARY REFERENCE_DIR [minik8s] [reference] [start]
set -euo pipefail

[ $# -ge 3 ] || { sed -n 's/^# usage/usage/p' "$0" >&2; exit 2; }
[ -n "${ENVTEST_UNSHARED:-}" ] || ENVTEST_UNSHARED=1 exec unshare --net "$0" "$@"
ip link set lo up

# The checkout may be unreadable for nobody.
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/reference" "$work/tmp"
cp "$1" "$work/minik8s"
cp "$2" "$work/envtest.test"
cp "$3"/{etcd,kube-apiserver,kubectl} "$work/reference"
cp -r "$(dirname "$0")/testdata" "$work"
chown -R nobody "$work"
cd "$work"
shift 3
[ $# -gt 0 ] || set -- minik8s reference start

as_nobody() {
  setpriv --reuid=nobody --regid=nogroup --clear-groups \
    env -u XDG_CACHE_HOME HOME="$work" TMPDIR="$work/tmp" PATH="$work/reference:$PATH" "$@"
}

# kube-apiserver does not start without a default route. This one leads nowhere.
with_default_route() {
  ip link add stub up type bridge
  ip address add 192.0.2.2/24 dev stub
  ip route add default via 192.0.2.1
  "$@"
  ip link delete stub
}

assets=$(as_nobody ./minik8s envtest assets)
for part in "$@"; do
  echo "== $part"
  case $part in
    minik8s)
      as_nobody KUBEBUILDER_ASSETS="$assets" ./envtest.test -test.v -test.parallel=16
      left=$(ls -A tmp; ss --no-header --listening --tcp --udp)
      [ -z "$left" ] || { echo "left behind: $left" >&2; exit 1; }
      ;;
    reference)
      with_default_route as_nobody KUBEBUILDER_ASSETS="$work/reference" ./envtest.test -test.v -test.skip=TestMinik8s
      ;;
    start)
      with_default_route as_nobody ./envtest.test -test.run='^$' -test.bench=Start -test.benchtime="${ROUNDS:-9}x" \
        -minik8s-assets="$assets" -reference-assets="$work/reference"
      ;;
    *) echo "unknown part $part: use minik8s, reference or start" >&2; exit 2 ;;
  esac
done
