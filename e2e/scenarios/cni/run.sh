#!/bin/bash
# Installs Flannel by its own manifest on two nodes with --cni-conf, and runs the web app across them.
#
# usage: run.sh MINIK8S FLANNEL LOGS
#   FLANNEL  the output of build.sh, with that of images.sh in images/
#   LOGS     a directory for the logs of the hosts and of Flannel
set -euo pipefail
[ $# = 3 ] || { sed -n '2,6s/^# \?//p' "$0" >&2; exit 2; }
[ -x "$1" ] || { echo "$1 is not an executable: run 'make suite-build'" >&2; exit 2; }
binary=$(realpath "$1") flannel=$(realpath "$2") logs=$(realpath -m "$3") here=$(dirname "$(realpath "$0")")
. "$here/../../lib/cluster.sh"

readonly CURL=(curl --silent --show-error --max-time 5) CLUSTER_DNS=10.96.0.10 NODE_PORT=30080 HOST_PORT=8080
# The web app's pod on each node.
declare -A pod pod_ip

in_pod() { kubectl exec "${pod[$1]}" -- "${@:2}"; }
# The web app responds with "POD saw CLIENT-ADDRESS".
reaches_both_pods() { # COMMAND... URL
  local responses
  responses=$("${@:1:$#-1}" --fail-early --header 'Connection: close' "${!#}/[1-20]") || return
  echo "$responses"
  [[ $responses = *"${pod[node-1]} saw"* && $responses = *"${pod[node-2]} saw"* ]]
}

start_cluster() {
  local host
  prepare_cluster "$flannel/images"
  printf '%s\n' --resolv-conf '' --cni-conf /etc/cni/net.d >"$CLUSTER_DIR/agent.flags"
  for host in server node-1 node-2; do power_on $host; done
}

save_logs() {
  kubectl get nodes,pods,events -A -o wide >"$logs/objects.log" 2>&1 || true
  kubectl -n kube-flannel logs -l app=flannel --all-containers --prefix --tail=-1 >"$logs/flannel.log" 2>&1 || true
}

install_flannel() {
  local node
  for node in node-1 node-2; do
    expect "$node is NotReady without a network" prints 'no network configuration' \
      field '.status.conditions[?(@.type=="Ready")].message' node $node
  done
  kubectl apply -f "$flannel/kube-flannel.yml"
  expect 'Flannel is ready on both nodes' prints '^2$' field .status.numberReady -n kube-flannel ds/kube-flannel-ds
  expect 'both nodes are Ready' kubectl wait --for=condition=Ready nodes --all --timeout=0
}

deploy_web_app() {
  local node
  kubectl apply -f "$here/../../manifests/web-app.yaml"
  kubectl create service nodeport web-app --tcp 80 --node-port $NODE_PORT
  expect 'the web app is ready' prints '^2$' field .status.readyReplicas deployment/web-app
  for node in node-1 node-2; do
    pod[$node]=$(field '.items[0].metadata.name' pods --field-selector spec.nodeName=$node)
    pod_ip[$node]=$(field .status.podIP pod "${pod[$node]}")
  done
}

check_traffic() { # NODE OTHER-NODE
  expect "$1 routes to the pod on $2 through Flannel" prints 'dev flannel\.1' on "$1" ip route get "${pod_ip[$2]}"
  expect "the pod on $1 reaches it without NAT" prints "^${pod[$2]} saw ${pod_ip[$1]}$" \
    in_pod "$1" "${CURL[@]}" "${pod_ip[$2]}"
  expect "the pod on $1 reaches both pods by the Service's name" reaches_both_pods in_pod "$1" "${CURL[@]}" web-app-service
  expect "$1 reaches both pods by the cluster IP" reaches_both_pods \
    on "$1" "${CURL[@]}" "$(field .spec.clusterIP service/web-app-service)"
  expect "the node port of $1 reaches both pods" reaches_both_pods "${CURL[@]}" "${ADDRESS[$1]}:$NODE_PORT"
  expect "the pod on $1 reaches a host outside the cluster" in_pod "$1" "${CURL[@]}" "$REGISTRY/v2/"
}

check_host_port() {
  kubectl apply -f - <<YAML
apiVersion: v1
kind: Pod
metadata: {name: published}
spec:
  nodeName: node-1
  containers: [{name: nginx, image: nginx, ports: [{containerPort: 80, hostPort: $HOST_PORT}]}]
YAML
  expect 'a host port reaches its pod' prints '^published saw' "${CURL[@]}" "${ADDRESS[node-1]}:$HOST_PORT"
}

check_network_policy() {
  kubectl apply -f - <<YAML
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web-app}
spec:
  podSelector: {matchLabels: {app: web-app}}
  ingress: [{from: [{podSelector: {matchLabels: {app: web-app}}}]}]
YAML
  local node
  for node in node-1 node-2; do
    # curl exits with 7 if it is rejected, and with 28 on a timeout.
    expect "a NetworkPolicy isolates the pod on $node" prints 'curl: \((7|28)\)' \
      kubectl exec published -- "${CURL[@]}" "${pod_ip[$node]}"
  done
  expect 'it admits the selected pod of the other node' in_pod node-1 "${CURL[@]}" "${pod_ip[node-2]}"
  kubectl delete networkpolicy web-app
}

# The rules stand in for a plugin's egress policy. They and dnsmasq stay for the rest of the run.
check_dns_beside_dnsmasq() {
  local protocol
  for protocol in udp tcp; do
    on node-1 iptables -A INPUT -d $CLUSTER_DNS -p $protocol ! --dport 53 -m conntrack --ctstate NEW -j DROP
  done
  on node-1 dnsmasq --conf-file=/dev/null --no-resolv --host-record=host.example,192.0.2.1
  expect 'dnsmasq starts after the node' prints '^192\.0\.2\.1$' dig +short +tcp "@${ADDRESS[node-1]}" host.example
  expect 'a pod resolves names with only port 53 open' in_pod node-1 "${CURL[@]}" web-app-service
  expect 'so does the node, over TCP' prints '^10\.96\.0\.1$' \
    on node-1 dig +short +tcp @$CLUSTER_DNS kubernetes.default.svc.cluster.local
}

check_restarts() {
  local containers='.items[*].status.containerStatuses[*].containerID' before
  before=$(field "$containers" pods)
  stop_minik8s node-1
  expect 'the agent exits with 0' prints '^0$' on node-1 cat $STATUS_FILE
  start_minik8s node-1
  kubectl -n kube-flannel rollout restart ds/kube-flannel-ds
  expect 'an agent and Flannel restart' kubectl -n kube-flannel rollout status ds/kube-flannel-ds --timeout=10s
  check_traffic node-1 node-2
  expect 'the other containers kept running' prints "^$before$" field "$containers" pods
}

check_deletion() {
  local node
  kubectl delete --wait=false deployment/web-app pod/published
  expect 'the pods are deleted' prints '^$' kubectl get pods -o name
  for node in node-1 node-2; do
    expect "$node has released their addresses" prints '^$' on $node find /var/lib/cni/networks -name '10.*'
  done
}

isolate "$@"
start_cluster
trap save_logs EXIT
install_flannel
deploy_web_app
check_traffic node-1 node-2
check_traffic node-2 node-1
check_host_port
check_network_policy
check_dns_beside_dnsmasq
check_restarts
check_deletion
echo 'all checks passed'
