#!/bin/bash
# The console and the doctor with N pods (default 10000) on hollow nodes, in Deployments of 50 with a Service each.
# Prints the time of `minik8s doctor`, the time to the overview, the size of the first load, and frame times while
# lists scroll and filter. Needs chromium, and `npm ci` in cmd/console.
# usage: console.sh MINIK8S
set -euo pipefail
bin=$(readlink -f "${1:?usage: console.sh MINIK8S}")
pods=${N:-10000}
replicas=50
node=console-bench
# shellcheck source-path=SCRIPTDIR source=lib.sh
. "$(dirname "$0")/lib.sh"

application() { # NAME REPLICAS
  cat <<YAML
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: $1}
spec:
  replicas: $2
  selector: {matchLabels: {app: $1}}
  template: {metadata: {labels: {app: $1}}, spec: {containers: [{name: main, image: none}]}}
---
apiVersion: v1
kind: Service
metadata: {name: $1}
spec: {selector: {app: $1}, ports: [{port: 80}]}
YAML
}
nodes_ready() { [ "$(k get nodes --no-headers | grep -c ' Ready')" = "$nodes" ]; }
pods_ready() { [ "$(k get deployments --no-headers | awk '{sum += $4} END {print sum}')" = "$pods" ]; }

nodes=$((pods / 100 + 1))
host_up
server_up
$enter "$bin" agent --join https://127.0.0.1:6443 --token "$(<"$dir/data/token")" --data-dir "$dir/hollow" \
  --node-name "$node" --hollow $nodes >"$dir/agent.log" 2>&1 &
agent=$!
disown -a
patience=600 soon nodes_ready
for ((i = 0; i < pods; i += replicas)); do
  application "app-$((i / replicas))" $((pods - i < replicas ? pods - i : replicas))
done | k create --validate=false -f - >/dev/null
patience=600 soon pods_ready
echo "$pods pods on $nodes hollow nodes, $(load_average)"

kubeconfig=$dir/data/kubeconfig.yaml
for _ in 1 2 3 4 5; do
  start=$(date +%s%N)
  # The cluster is healthy, so a finding is a failure too.
  in_ns "$bin" doctor --kubeconfig "$kubeconfig" >"$dir/doctor.log" || { cat "$dir/doctor.log"; exit 1; }
  since_ms "$start" >>"$dir/doctor.ms"
done
echo "minik8s doctor, median of 5: $(median <"$dir/doctor.ms") ms"

# Playwright has no deadline for a script that waits for animation frames.
MINIK8S_BINARY=$bin in_ns timeout --verbose 5m \
  npm --prefix "$(dirname "$0")/../../cmd/console" run -s benchmark -- "$kubeconfig" "$pods"
