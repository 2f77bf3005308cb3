#!/bin/bash
# What callers notice of rolling updates, and of agents that restart. Two nodes run four pods with a readiness probe and a preStop
# hook of 5 s. One caller in a pod asks the cluster IP; others, on a machine outside, ask a node port, a load balancer's address from a
# pool, and each node's ingress. Every request has a new connection; calls.py says what its figures mean.
# First one rolling update follows another for REQUESTS requests in all (default 100000). Then each agent is stopped and started
# RESTARTS times (default 3), by SIGTERM and by SIGKILL. The bar: no request fails, but at the ingress of the node whose agent
# restarts, which is back in 200 ms. Needs python3, too.
# usage: rolling.sh MINIK8S
set -euo pipefail
bin=$(readlink -f "${1:?usage: rolling.sh MINIK8S}"); requests=${REQUESTS:-100000}; restarts=${RESTARTS:-3}
node=rolling
. "$(dirname "$0")/lib.sh"
second="nsenter --net=/var/run/netns/$ns-2"; outside="nsenter --net=/var/run/netns/$ns-outside"; balancer=10.78.0.100
trap 'set +e; for n in $ns-2 $ns-outside; do ip netns pids $n | xargs -r kill -KILL; ip netns del $n; done 2>/dev/null; tear_down 2>/dev/null' EXIT

# The machine outside is the switch between the two nodes, and their router.
link_up() {
  local SWITCH_NETNS=$ns-outside
  ip netns add $ns-outside; create_switch 10.78.0.254
  add_netns $ns 10.78.0.1 port1; add_netns $ns-2 10.78.0.2 port2
}

second_up() {
  $second "$bin" agent --join https://10.78.0.1:6443 --token "$(<"$dir/data/token")" --data-dir "$dir/node-2" --run-dir "$dir/run-2" \
    --node-name $node-2 --node-ip 10.78.0.2 --registries "$dir/registries.yaml" >>"$dir/agent-2.log" 2>&1 & agent_2=$!
}

web_up() {
  push nginx
  k create -f - >/dev/null <<Y
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 4
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      topologySpreadConstraints:
      - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {app: web}},
         matchLabelKeys: [pod-template-hash]}
      containers:
      - {name: web, image: "nginx:latest", readinessProbe: {httpGet: {port: 80}, periodSeconds: 1}, lifecycle: {preStop: {sleep: {seconds: 5}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: web},
 spec: {type: LoadBalancer, selector: {app: web}, clusterIP: 10.96.0.80, ports: [{port: 80, nodePort: 30080}]}}
Y
  k create ingress web --rule='bench.test/*=web:80' >/dev/null
  k rollout status deployment/web --timeout=60s >/dev/null
}

each_way() { # COMMAND, which is given a name, an address, a port and the caller's prefix
  "$1" cluster-ip 10.96.0.80 80 $pod
  "$1" node-port 10.78.0.1 30080 $outside
  "$1" load-balancer $balancer 80 $outside
  "$1" ingress-1 10.78.0.1 80 $outside
  "$1" ingress-2 10.78.0.2 80 $outside
}
answers() { soon "${@:4}" curl -sf --max-time 1 -H 'Host: bench.test' "http://$2:$3"; }
call() { "${@:4}" python3 "$(dirname "$0")/calls.py" "$2" "$3" "$count" "$at_once" >"$dir/calls.$1" & callers+=($!); }
report() { wait "${callers[@]}"; echo "$1:"; (cd "$dir"; grep . calls.* | sed 's/^calls./  /; s/:/: /'); }
is_calling() { ps -p "${callers[*]}" >/dev/null; }

update() {
  local count=$((requests / 5)) at_once=8 callers=() updates=0
  each_way call
  while is_calling; do
    k set env deployment/web "SINCE=$EPOCHREALTIME" >/dev/null; k rollout status deployment/web --timeout=60s >/dev/null
    updates=$((updates + 1))
  done
  report "$updates rolling updates"
}

restart() { # SIGNAL, the variable with the agent's pid, the function that starts it
  local count=$requests at_once=1 callers=() i
  each_way call
  for ((i = 0; i < restarts; i++)); do
    sleep 1 # of load on an agent that has settled
    kill "-$1" "${!2}"; wait "${!2}" 2>/dev/null || true
    "$3"; each_way answers
  done
  sleep 2 # for what a new agent does late
  kill "${callers[@]}"; report "$restarts times SIG$1 to $2"
}

link_up; registry_up; registry_up $second
MINIK8S_LOAD_BALANCER_POOL=$balancer cluster_up; second_up
soon k wait --for=condition=Ready node/$node-2
pod=$(pod_up caller); web_up; each_way answers
update
for signal in TERM KILL; do restart $signal agent agent_up; restart $signal agent_2 second_up; done
load_average
