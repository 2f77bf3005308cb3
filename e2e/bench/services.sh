#!/bin/bash
# A node while its cluster grows to 10, 1,000 and 10,000 services (SIZES) of ten endpoints each, with a network policy for every
# tenth. A pod calls two others through services: `open`, and `guarded`, which all policies select. At each size: how long a
# connection takes to open (the first packet and its answer), throughput, and the agent's memory.
# At the last size also: how long one change takes to the kernel, and all of them, for an agent that starts without rules.
# The bars: the same latency and throughput at all sizes, 60 MB, 20 ms for a change. Needs iperf3 and python3, too.
# With KUBE-PROXY, that takes the agent's place in the end, in its nftables mode, with the same objects; it enforces no policies.
# usage: services.sh MINIK8S [KUBE-PROXY]
set -euo pipefail
bin=$(readlink -f "${1:?usage: services.sh MINIK8S [KUBE-PROXY]}"); proxy=${2:-}; sizes=${SIZES:-10 1000 10000}
node=services
. "$(dirname "$0")/lib.sh"

# How long CHANGES changes of one endpoint (default 100) take to the kernel.
# A change's time runs from the moment its request has left to the moment the kernel tells of new rules (`nft monitor`); both sides are
# stamped the same way.
changes=${CHANGES:-100}
stamp='$|=1; printf "%.6f %s", time, $_'
ticks() { local sum=0 p; for p in "$@"; do sum=$((sum + $(cpu_ticks "$p"))); done; echo $sum; }
admin_pem() { for part in certificate key; do k config view --raw -o "jsonpath={.users[0].user.client-$part-data}" | base64 -d; done >"$dir/admin.pem"; }

# flips ENTER RATE PIDS...: one connection, with the certificate in admin.pem, changes the first endpoint of svc-00000, RATE times an hour.
flips() {
  local enter=$1 rate=$2 before i monitor; shift 2
  for ((i = 1; i <= changes; i++)); do
    [ "$i" = 1 ] || echo next
    printf 'url = https://127.0.0.1:6443/apis/discovery.k8s.io/v1/namespaces/load/endpointslices/svc-00000\nrequest = PATCH\nverbose\ninsecure\nsilent\ncert = %s\nheader = "content-type: application/json-patch+json"\noutput = /dev/null\n' "$dir/admin.pem"
    printf 'data = "[{\\"op\\":\\"replace\\",\\"path\\":\\"/endpoints/0/addresses/0\\",\\"value\\":\\"10.244.%d.%d\\"}]"\n' $((210 + i % 20)) $((2 + i))
  done >"$dir/flips"
  $enter nft monitor 2>/dev/null > >(perl -MTime::HiRes=time -ne "$stamp" >"$dir/kernel") & monitor=$!
  soon grep -q '^[0-9]* (nft) S' "/proc/$monitor/stat" # nft reads the whole ruleset before it waits for news
  before=$(ticks "$@")
  $enter curl --rate "$rate/h" --config "$dir/flips" 2>&1 | perl -MTime::HiRes=time -ne "$stamp" | grep -E ' (> PATCH|< HTTP)' >"$dir/sent"
  read -r -t "${SETTLE:-1}" <> <(:) || true # the last change's rules
  awk -v t=$(($(ticks "$@") - before)) -v n="$changes" 'BEGIN{printf "CPU of all processes: %.2f ms a change\n", t*10/n}'
  kill $monitor; wait $monitor 2>/dev/null || true
  grep -c 'HTTP/[0-9.]* 200' "$dir/sent" | sed 's/$/ changes accepted/'
  awk 'FNR==NR {k[++m]=$1; next} />/ {while (j<m && k[j+1]<$1) j++; if (j<m) printf "%.2f\n", (k[j+1]-$1)*1000}' "$dir/kernel" "$dir/sent" | sort -n |
    awk '{v[NR]=$1} END{if (NR) printf "change to kernel, %d changes: p50=%.2fms p99=%.2fms max=%.2fms\n", NR, v[int((NR+1)/2)], v[int(NR*.99+.5)], v[NR]; else print "no change reached the kernel"}'
}

# create FROM TO: the services with these numbers, their slices and policies. The endpoints are addresses that nobody has.
create() {
  python3 - "$1" "$2" "$dir/admin.pem" <<'PY' | in_ns curl --no-progress-meter --parallel --parallel-max 32 --config - | sort | uniq -c >"$dir/created"
import json, sys
first, end, certificate = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3]
def post(group, plural, **object):
    return f"""url = https://127.0.0.1:6443/{group}/namespaces/load/{plural}\ninsecure\ncert = {certificate}\noutput = /dev/null
               write-out = "%{{http_code}}\\n"\njson = {json.dumps(json.dumps(object))}\n"""
def requests(i, name):
    yield post("api/v1", "services", metadata={"name": name}, spec={"ports": [{"port": 80}]})
    pods = [{"addresses": [f"10.{129 + e}.{i // 250}.{i % 250 + 1}"], "conditions": {"ready": True, "serving": True, "terminating": False},
             "nodeName": f"node-{e}", "targetRef": {"kind": "Pod", "namespace": "load", "name": f"{name}-5d8f7c9b64-{e:05}", "uid": f"{i:018}{e:018}"}}
            for e in range(10)]
    yield post("apis/discovery.k8s.io/v1", "endpointslices", metadata={"name": name, "labels": {"kubernetes.io/service-name": name}},
               addressType="IPv4", ports=[{"port": 80}], endpoints=pods)
    if i % 10 == 0:
        peers = [{"podSelector": {"matchLabels": {"run": "caller"}}}, {"ipBlock": {"cidr": f"172.16.{i // 250}.{i % 250}/32"}}]
        yield post("apis/networking.k8s.io/v1", "networkpolicies", metadata={"name": name}, spec={
            "podSelector": {"matchLabels": {"run": "guarded"}}, "ingress": [{"from": peers, "ports": [{"port": 10000 + i}]}]})
print("next\n".join(request for i in range(first, end) for request in requests(i, f"svc-{i:05}")))
PY
  ! grep -v ' 201$' "$dir/created" >&2 || { echo "not all objects were created" >&2; exit 1; }
}

# The services and the policy by which the pods are called. They come last and have a port of their own at each size: once the
# pods answer there, the kernel has all that came before.
last_up() {
  local pod
  for pod in open guarded; do
    ${pods[$pod]} busybox httpd -f -p $port -h "$dir/www" & servers+=($!)
    ${pods[$pod]} iperf3 --server --port $((port + 1)) >/dev/null & servers+=($!)
    k expose pod $pod --name $pod-$port --port $port,$((port + 1)) -o 'jsonpath={.spec.clusterIP}' >"$dir/$pod"
  done
  k create -f - >/dev/null <<Y
---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: the-last-$port}, spec: {podSelector: {matchLabels: {run: guarded}},
 ingress: [{from: [{podSelector: {matchLabels: {run: caller}}}], ports: [{port: $port, endPort: $((port + 1))}]}]}}
Y
}
is_led() { $caller curl -sf --fail-early --max-time 0.2 "http://$(<"$dir/open"):$port" "http://$(<"$dir/guarded"):$port"; }
is_programmed() { is_led && in_ns nft list chains | grep 'ip minik8s-.*-policies'; }
measure() { # POD
  echo "  $1: $($caller python3 "$(dirname "$0")/calls.py" "$(<"$dir/$1")" $port 1000 1 | cut -d' ' -f1,2,6)" \
    "$($caller iperf3 --client "$(<"$dir/$1")" --port $((port + 1)) --time 2 --format g | awk '/receiver/{print $7, $8}')"
}
memory() { awk '/^VmRSS/{now=$2} /^VmHWM/{most=$2} END{printf "resident=%.1fMB, at most %.1fMB", now/1024, most/1024}' "/proc/$agent/status"; }
cpu_with_children() { awk '{printf "%d ms", ($14+$15+$16+$17) * 10}' "/proc/$agent/stat"; }

servers=()
trap 'set +e; { kill -KILL "${servers[@]}"; tear_down; } 2>/dev/null' EXIT
host_up; registry_up; MINIK8S_CLUSTER_CIDR=10.128.0.0/12 cluster_up; admin_pem
k create namespace load >/dev/null; k config set-context --current --namespace load >/dev/null; soon k get serviceaccount default
caller=$(pod_up caller); declare -A pods=([open]=$(pod_up open) [guarded]=$(pod_up guarded))
mkdir "$dir/www"; echo hello >"$dir/www/index.html"

have=0; port=30000 # beyond those of all other policies
for n in $sizes; do
  begun=$(date +%s%N); port=$((port + 2))
  create $have "$n"; last_up; soon is_programmed
  echo "$n services, $((n / 10)) policies: $((n - have)) more created and in the kernel in $(since_ms "$begun") ms"; have=$n
  measure open; measure guarded; echo "  agent $(memory)"
done
flips "$enter" 36000 "$server" "$agent"

kill "$agent"; wait "$agent" || true; in_ns nft flush ruleset
begun=$(date +%s%N); agent_up; soon is_programmed
echo "from the agent's start until the kernel has all: $(since_ms "$begun") ms; CPU of the agent and nft: $(cpu_with_children); $(memory)"
load_average
[ -n "$proxy" ] || exit 0

kill "$agent"; wait "$agent" || true; in_ns nft flush ruleset
# Else the node would count as gone, and its pods with it, before kube-proxy has all.
while k patch lease $node -n kube-node-lease -p "{\"spec\": {\"renewTime\": \"$(date -u +%FT%T.%6NZ)\"}}" >/dev/null; do sleep 10; done &
servers+=($!)
begun=$(date +%s%N)
$enter "$proxy" --kubeconfig "$dir/data/kubeconfig.yaml" --proxy-mode nftables --hostname-override $node --cluster-cidr 10.128.0.0/12 \
  --masquerade-all --conntrack-max-per-core 0 --oom-score-adj 0 >"$dir/proxy.log" 2>&1 & agent=$!
patience=600 soon is_led
echo "from kube-proxy's start until the kernel has all: $(since_ms "$begun") ms; CPU of it and nft: $(cpu_with_children); $(memory)"
measure open
SETTLE=15 changes=10 patience=600 flips "$enter" 720 "$server" "$agent"
