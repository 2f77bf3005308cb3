#!/bin/bash
# What COUNT definitions of custom kinds (default 1000) cost a server, beside the original: the time until all are established, then
# memory, discovery as kubectl asks for it, and a new start. Each has some forty fields, a status, a scale and printed columns.
# usage: definitions.sh MINIK8S [ORACLE]     (ORACLE: e2e/reference/cluster.sh, after `make reference`)
set -euo pipefail
usage="usage: definitions.sh MINIK8S [ORACLE]"
bin=$(readlink -f "${1:?$usage}"); oracle=${2:-}; count=${COUNT:-1000}
. "$(dirname "$0")/lib.sh"
[ -z "$oracle" ] || trap '"$oracle" down; tear_down' EXIT
discovery='application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList'

python3 - "$count" >"$dir/definitions.json" <<'PYTHON'
import json, sys

def fields(depth):
    leaves = {f"field{i}": {"type": "string", "maxLength": 64, "description": f"What {i} is."} for i in range(8)}
    inner = {} if depth == 0 else {"inner": fields(depth - 1), "items": {"type": "array", "items": fields(0)}}
    return {"type": "object", "properties": leaves | inner}

for i in range(int(sys.argv[1])):
    kind, group = f"Thing{i}", f"group{i % 50}.example.com"
    spec = fields(2)
    spec["properties"]["replicas"] = {"type": "integer", "minimum": 0}
    status = {"type": "object", "properties": {"replicas": {"type": "integer"}}}
    version = {"name": "v1", "served": True, "storage": True,
               "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec, "status": status}}},
               "subresources": {"status": {}, "scale": {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}},
               "additionalPrinterColumns": [{"name": "Replicas", "type": "integer", "jsonPath": ".spec.replicas"}]}
    print(json.dumps({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
                      "metadata": {"name": f"{kind.lower()}s.{group}"},
                      "spec": {"group": group, "scope": "Namespaced", "versions": [version],
                               "names": {"kind": kind, "plural": kind.lower() + "s", "singular": kind.lower()}}}))
PYTHON

# measure WHOSE PID ASK...: ASK runs a command that reaches the server, whose process is PID
measure() {
  local whose=$1 pid=$2 t before; shift 2
  before=$(rss_mb "$pid"); t=$(date +%s%N)
  "$@" kubectl create -f "$dir/definitions.json" >/dev/null
  until [ "$("$@" kubectl get crd -l '!minik8s.io/helm-schema' -o jsonpath='{range .items[*]}{.status.conditions[?(@.type=="Established")].status}{"\n"}{end}' 2>/dev/null | grep -c True)" = "$count" ]; do :; done
  echo "$whose: $count definitions made and established: $(since_ms "$t") ms; resident: $before MB before, $(rss_mb "$pid") MB after"
  "$@" kubectl get --raw "/apis/group7.example.com/v1" >/dev/null
  for ((i = 0; i < 5; i++)); do
    t=$(date +%s%N)
    "$@" sh -c "kubectl proxy --unix-socket=$dir/$whose-$i.sock >/dev/null & p=\$!; until [ -S $dir/$whose-$i.sock ]; do :; done
      curl -s --unix-socket $dir/$whose-$i.sock -H 'accept: $discovery' -o $dir/$whose.discovery -w '%{time_total}\n' http://localhost/apis; kill \$p"
  done | median | sed "s/^/$whose: discovery of all (s): /"
  [ "$(grep -o '"Thing[0-9]*"' "$dir/$whose.discovery" | sort -u | wc -l)" = "$count" ]
  echo "$whose: resident once they were asked for: $(rss_mb "$pid") MB"
}

host_up; server_up
ours() { in_ns env KUBECONFIG="$dir/data/kubeconfig.yaml" "$@"; }
measure minik8s "$server" ours
kill -TERM "$server"; wait "$server" || true
t=$(date +%s%N); server_up
until ours kubectl get thing7s.group7.example.com >/dev/null 2>&1; do :; done
echo "minik8s: started again, and serves one of them: $(since_ms "$t") ms; resident: $(rss_mb "$server") MB"

[ -n "$oracle" ] || exit 0
"$oracle" up >/dev/null
run=$ORACLE/run; pid=$(cat "$run/apiserver.pid")
measure original "$pid" "$oracle" in
mapfile -d '' -t command <"/proc/$pid/cmdline"
kill -TERM "$pid"; while [ -d "/proc/$pid" ]; do sleep 0.05; done
t=$(date +%s%N)
nsenter --net=/var/run/netns/oracle "${command[@]}" >"$dir/again.log" 2>&1 & echo $! >"$run/apiserver.pid"
until "$oracle" in kubectl get thing7s.group7.example.com >/dev/null 2>&1; do :; done
echo "original: started again, and serves one of them: $(since_ms "$t") ms; resident: $(rss_mb "$(cat "$run/apiserver.pid")") MB"
