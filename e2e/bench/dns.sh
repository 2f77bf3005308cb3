#!/bin/bash
# Cluster DNS beside CoreDNS with its kubernetes plugin, with and without its cache, on one cluster of 1,000 services.
# dnsperf asks for all of them as pods do (A and AAAA, and first with a search path that misses), with 64 questions under way, for
# DURATION seconds (default 5), RUNS times (default 3) in turns. The bar: half of CoreDNS's CPU for a query.
# Then names.py asks QUESTIONS random and mutated questions (default 20000) by SEED (default: one by chance). The bar: no wrong answer.
# Needs dnsperf and python3-dnspython, too.
# usage: dns.sh MINIK8S COREDNS
set -euo pipefail
usage="usage: dns.sh MINIK8S COREDNS"
bin=$(readlink -f "${1:?$usage}"); coredns=$(readlink -f "${2:?$usage}"); duration=${DURATION:-5}; runs=${RUNS:-3}
node=dns
. "$(dirname "$0")/lib.sh"
at=10.96.0.10; services=1000
declare -A servers=([ours]="$at 53" [coredns]="10.78.0.1 1053" [cached]="10.78.0.1 2053")

object() { printf -- '---\n{apiVersion: %s, kind: %s, metadata: {%s}, %s}\n' "$@"; }
headless() { # NAME NETWORK ENDPOINTS: every second one has a hostname, and every third one is not ready.
  local endpoints= e
  for ((e = 1; e <= $3; e++)); do
    endpoints+="{addresses: [10.244.$2.$e], conditions: {ready: $( ((e % 3)) && echo true || echo false)}$( ((e % 2)) && echo ", hostname: pod-$e" || true)},"
  done
  object v1 Service "name: $1" "spec: {clusterIP: None, $ports}"
  object discovery.k8s.io/v1 EndpointSlice "name: $1, labels: {kubernetes.io/service-name: $1}" "addressType: IPv4, $ports, endpoints: [$endpoints]"
}
objects() {
  local ports='ports: [{name: http, port: 80}, {name: dns, port: 53, protocol: UDP}]' i
  for ((i = 0; i < services; i++)); do object v1 Service "name: svc-$i" "spec: {$ports}"; done
  for i in {0..19}; do headless "set-$i" $((100 + i)) $((i * i / 2)); done # from none to more than fit into a datagram
  for i in {0..19}; do
    object v1 Service "name: out-$i" "spec: {type: ExternalName, externalName: host-$i.example}"
    object v1 Service "name: alias-$i" "spec: {type: ExternalName, externalName: set-$i.default.svc.cluster.local}"
  done
  object v1 ConfigMap "name: coredns-custom, namespace: kube-system" 'data: {all.override: "forward . 10.78.0.1:5353"}' # names.py
}

# Ours counts queries and shuffles records, too.
corefile() { # PORT [PLUGIN]
  cat <<C
.:$1 {
  bind 10.78.0.1
  kubernetes cluster.local in-addr.arpa ip6.arpa {
    kubeconfig $dir/data/kubeconfig.yaml $(k config current-context)
    pods insecure
  }
  prometheus 127.0.0.1:9153
  loadbalance
  ${2:-}
}
C
}

measure() { # whose
  local pid=$agent address port before
  [ "$1" = ours ] || pid=$theirs
  read -r address port <<<"${servers[$1]}"
  before=$(cpu_ticks "$pid")
  in_ns dnsperf -s "$address" -p "$port" -d "$dir/queries" -l "$duration" -q 64 -v >"$dir/dnsperf"
  awk '/^> N/ {print $NF}' "$dir/dnsperf" | sort -n |
    awk -v whose="$1" -v n=$services -v seconds="$duration" -v ticks=$(($(cpu_ticks "$pid") - before)) -v hz="$(getconf CLK_TCK)" \
      -v errors="$(grep -c '^> [^N]' "$dir/dnsperf")" '{v[NR]=$1} END{printf "%s queries n=%d c=64 %.0f/s p99=%.2fms cpu=%.1fus errors=%d\n",
        whose, n, NR / seconds, v[int(NR * .99)] * 1e3, ticks / hz * 1e6 / NR, errors}'
}
knows() { in_ns dig +short +time=1 +tries=1 "@$1" -p "$2" "alias-19.default.svc.cluster.local" | grep -q '^10\.244'; }

host_up; echo '{}' >"$dir/registries.yaml"; server_up
objects | k create --validate=false -f - >/dev/null
agent_up
{ corefile 1053; corefile 2053 'cache 30'; } >"$dir/Corefile"
$enter "$coredns" -conf "$dir/Corefile" >"$dir/coredns.log" 2>&1 & theirs=$!
disown -a # Their end is no news.
for whose in "${!servers[@]}"; do soon knows ${servers[$whose]}; done
for ((i = 0; i < services; i++)); do printf '%s\n' "svc-$i.default."{default.,}"svc.cluster.local "{A,AAAA}; done >"$dir/queries"

for ((run = 0; run < runs; run++)); do for whose in ours coredns cached; do measure $whose; done; done | tee "$dir/results"
echo "medians of $runs runs, beside $("$coredns" -version | sed -n 1p):"; medians <"$dir/results" | tee "$dir/medians"
awk '{ split($8, part, "="); cpu = part[2] + 0 } NR == 1 { ours = cpu } NR > 1 { printf "our CPU, of %s: %.2f\n", $1, ours / cpu }' "$dir/medians"
load_average
k get namespaces,services,endpointslices -A -o json |
  in_ns /usr/bin/python3 "$(dirname "$0")/names.py" $at 53 "${SEED:-$SRANDOM}" "${QUESTIONS:-20000}"
