#!/bin/bash
# Records the golden data of apiserver/src/tests/golden.rs from a new reference cluster.
# usage: record-golden.sh COMMAND...     (COMMAND runs the API server's unit tests)
set -euo pipefail
: "${1:?usage: record-golden.sh COMMAND...}"
root=$(realpath "$(dirname "$0")/../..")
reference=$root/e2e/reference/cluster.sh
programs=${ORACLE:-$root/target/e2e/reference}/bin

expected="Kubernetes $(<"$root/lib/api/data/kubernetes-version")"
actual=$("$programs/kube-apiserver" --version)
[ "$actual" = "$expected" ] || { echo "$programs has $actual, not $expected: run 'make reference'" >&2; exit 1; }

node=golden
# shellcheck source=../bench/lib.sh
. "$root/e2e/bench/lib.sh"
export ORACLE=$dir ORACLE_NETNS=$ns
ln -s "$programs" "$dir/bin"
trap '"$reference" down; rm -rf "$dir"' EXIT
"$reference" up
"$reference" in kubectl proxy --unix-socket "$dir/proxy" >"$dir/proxy.log" 2>&1 &
# Pods are rejected until the controller manager has created this account.
soon curl --fail --unix-socket "$dir/proxy" http://localhost/api/v1/namespaces/default/serviceaccounts/default
GOLDEN_FROM=$dir/proxy "$@" --test-threads=1 tests::golden:: | tee "$dir/tests.log"
grep -q '^test result: ok. [1-9]' "$dir/tests.log" || { echo "no test matches tests::golden::" >&2; exit 1; }
