#!/bin/bash
# The differential run: starts our server and the original, puts the same requests to both, and prints where their answers differ.
# Fails if any do. Needs root and kubectl. Everything goes when the script ends.
#
# usage: run.sh MINIK8S ORACLE [flags of main.rs]     (ORACLE: e2e/reference/cluster.sh, after `make reference`)
#
# SEEDS          one run for each, on the same two clusters (default: one seed by chance)
# ROLES          cluster roles: one run for each, by a user who has that role alone (default: by the administrator)
# DEFINITIONS    a directory of CustomResourceDefinitions that both clusters are given, for `--objects customs.yaml`
# DIFFERENTIAL   main.rs, already built (default: cargo builds it)
set -euo pipefail
usage="usage: run.sh MINIK8S ORACLE [flags of main.rs]"
bin=$(realpath "${1:?$usage}") oracle=${2:?$usage} here=$(realpath "$(dirname "$0")")
shift 2
example=${DIFFERENTIAL:-$(cargo build --manifest-path "$here/../../Cargo.toml" --example differential --message-format json-render-diagnostics |
  sed -n 's/.*"executable":"\([^"]*\)".*/\1/p')}
for name in m8s-differential oracle; do
  [ ! -e /var/run/netns/$name ] || { echo "the network namespace $name is in use: somebody else is at it" >&2; exit 1; }
done
node=differential # A benchmark may run meanwhile.
. "$here/../../bench/lib.sh"
trap 'set +e; "$oracle" down; tear_down' EXIT
theirs() { "$oracle" in kubectl "$@"; }

# What is started in the background runs in the namespace of its cluster, and ends with it.
host_up
# Kubernetes has no Helm CRDs.
in_ns "$bin" server --data-dir "$dir/data" --advertise-address 10.78.0.1 --controllers '*,-helm' \
  >"$dir/server.log" 2>&1 &
soon k get storageclass local
"$oracle" up >/dev/null

# The original runs only those controllers that ours has, too, and has the same class for claims that name none.
manager=$(cat "$ORACLE/run/kcm.pid")
soon grep -q '^[^ ]*/kube-controller-manager' "/proc/$manager/cmdline"
mapfile -d '' command <"/proc/$manager/cmdline"
kill -KILL "$manager"
"$oracle" in "${command[@]}" --secure-port 0 --controllers '*,-ttl-controller' >"$dir/manager.log" 2>&1 &
k get storageclass local -o yaml | theirs create -f - >/dev/null

for kubectl in k theirs; do
  if [ "${DEFINITIONS:-}" ]; then
    $kubectl create --recursive -f "$DEFINITIONS" >/dev/null
    $kubectl wait --for condition=Established --all --timeout 60s customresourcedefinitions >/dev/null
  fi
  for role in ${ROLES:-}; do
    $kubectl create clusterrolebinding "differential-$role" --clusterrole "$role" --user "$role" >/dev/null
  done
  $kubectl proxy --unix-socket "$dir/$kubectl.socket" >"$dir/$kubectl.log" 2>&1 &
  soon test -S "$dir/$kubectl.socket"
done
disown -a # Their end is no news.

failed=0
for seed in ${SEEDS:-$SRANDOM}; do
  for role in ${ROLES:-""}; do
    in_ns "$example" --ours "$dir/k.socket" --theirs "$dir/theirs.socket" --seed "$seed" ${role:+--as "$role"} "$@" || failed=1
  done
done
exit $failed
