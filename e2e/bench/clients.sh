#!/bin/bash
# Replays the requests of kubectl, Helm and k9s in clients.yaml. Prints a Markdown table of the server's CPU per request.
#
# usage: clients.sh MINIK8S LOAD [ORACLE]     without ORACLE it measures only minik8s
#
# N  the number of pods, a multiple of 100 (default 10000); minik8s is also measured with a tenth of them
set -euo pipefail
usage="usage: clients.sh MINIK8S LOAD [ORACLE]"
bin=$(realpath -e "${1:?$usage}")
load=$(realpath -e "${2:?$usage}")
oracle=${3:-} n=${N:-10000} here=$(dirname "$0")
[[ $n =~ ^[1-9][0-9]*00$ ]] || { echo "N must be a positive multiple of 100" >&2; exit 2; }

node=clients-$$
# shellcheck source=lib.sh
. "$here/lib.sh"
[ -z "$oracle" ] || trap '"$oracle" down || true; tear_down' EXIT

measure() { # RESULTS PODS COMMAND...
  echo "$1, $2 pods; $(load_average)" >&2
  "${@:3}" -strict -n "$2" -varied fill >&2
  "${@:3}" -strict -n "$2" -settle -requests "$here/clients.yaml" replay >"$dir/$1.results"
}

# Spares the load generator its wait for the ServiceAccount controller.
create_namespace() { # KUBECTL...
  "$@" create namespace load >/dev/null
  "$@" -n load create serviceaccount default >/dev/null
}

# The only pod that has logs and metrics.
start_real_pod() {
  agent_up
  k -n load run real --image=busybox:latest \
    --overrides "{\"spec\": {\"nodeName\": \"$node\", \"hostNetwork\": true, \"automountServiceAccountToken\": false}}" \
    -- sh -c 'trap exit TERM; seq 1000; sleep 1000000 & wait' >/dev/null
  k -n load wait --for=condition=Ready pod/real --timeout=60s >/dev/null
}

measure_minik8s() { # RESULTS PODS
  # The agent needs a pod CIDR.
  MINIK8S_CONTROLLERS=nodeipam server_up
  create_namespace k
  start_real_pod
  measure "$1" "$2" in_ns "$load" -kubeconfig "$dir/data/kubeconfig.yaml" -pids "$server" -real-pod real
  k -n load delete pod real --timeout=60s >/dev/null
  kill "$agent" "$server"
  wait "$agent" "$server" || true
  agent='' server=''
  rm -rf --one-file-system "$dir/data" "$dir/node"
}

measure_kubernetes() {
  "$oracle" up >/dev/null
  # Controllers would act on the objects, and their work would be charged to the requests.
  kill -KILL "$(<"$ORACLE/run/kcm.pid")" "$(<"$ORACLE/run/scheduler.pid")"
  create_namespace "$oracle" in kubectl
  measure kubernetes "$n" "$oracle" in "$load" -pids "$(<"$ORACLE/run/etcd.pid"),$(<"$ORACLE/run/apiserver.pid")"
}

host_up
# shellcheck disable=SC2119 # Without arguments, the registry runs on this host.
registry_up
measure_minik8s minik8s-tenth $((n / 10))
measure_minik8s minik8s "$n"
[ -z "$oracle" ] || measure_kubernetes
printf '### Recorded requests, %s pods\n\nOnly Kubernetes gzips large lists, which is part of its CPU.\n\n' "$n"
python3 "$here/clients_table.py" "$dir"/{minik8s,minik8s-tenth}.results ${oracle:+"$dir/kubernetes.results"}
