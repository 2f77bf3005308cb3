# shellcheck shell=bash
# Cilium carries the web app and enforces policies, first beside the built-in Service proxy and then in its place.

: "${out:?}" "${suite:?}"
SERVER_FLAGS+=(--disable-network-policy --disable-agent)
AGENT_FLAGS+=(--cni-conf /etc/cni/net.d)
# shellcheck disable=SC2034
LOADS_BPF=1
CURL=(curl --silent --show-error --max-time 3)
TIMED_OUT='curl: \(28\)'
NODE_PORT=30080 HOST_PORT=8080 LOAD_BALANCER_PORT=8081 GATEWAY_PORT=8082
# An agent compiles its BPF programs as it starts, and for its first pod.
STARTUP_TIMEOUT_SECONDS=600

addon_install() {
  kubectl create namespace cilium-demo
  check_machine_is_protected
  # The images have no Envoy, and other digests than the released ones.
  helm install cilium "$out/chart" --namespace kube-system --set ipam.mode=kubernetes \
    --set envoy.enabled=false,l7Proxy=false,image.useDigest=false,operator.image.useDigest=false >/dev/null
  wait_for_cilium
  demo apply -f "$suite/../../manifests/web-app.yaml"
  demo create service nodeport web-app --tcp 80 --node-port $NODE_PORT
  demo expose deployment web-app --name balanced --type LoadBalancer --port $LOAD_BALANCER_PORT --target-port 80
  demo create ingress web-app --rule 'web.example/*=web-app-service:80'
  demo apply -f - <<YAML
apiVersion: v1
kind: Pod
metadata: {name: client, labels: {app: client}}
spec:
  nodeName: node-1
  containers: [{name: nginx, image: nginx, ports: [{containerPort: 80, hostPort: $HOST_PORT}]}]
YAML
}

addon_verify() {
  TIMEOUT_SECONDS=$STARTUP_TIMEOUT_SECONDS expect 'the web app is ready' \
    prints '^2$' field .status.readyReplicas -n cilium-demo deployment/web-app
  check_traffic node-1 node-2
  check_traffic node-2 node-1
  expect 'a host port reaches its pod' prints '^client saw' "${CURL[@]}" "${ADDRESS[node-1]}:$HOST_PORT"
  check_ingress_policy
  check_egress_policy
}

addon_check() {
  check_gateways
  check_agent_restart
  replace_service_proxy
  addon_verify
  check_gateways
  check_reboot
  expect "Cilium lists the pods' addresses" prints '^[1-9][0-9]*$' count_allocated_addresses
  demo delete --wait=false deployment/web-app pod/client
  expect 'the pods are deleted' prints '^$' demo get pods -o name
  expect 'Cilium has released their addresses' prints '^0$' count_allocated_addresses
}

# Cilium sets kernel.unprivileged_bpf_disabled through such a volume, which only a reboot would undo.
check_machine_is_protected() {
  expect 'the namespace accepts pods' demo get serviceaccount/default node/node-1
  demo apply -f - <<YAML
apiVersion: v1
kind: Pod
metadata: {name: sysctls}
spec:
  nodeName: node-1
  hostNetwork: true
  restartPolicy: Never
  volumes: [{name: kernel, hostPath: {path: /proc/sys/kernel}}]
  containers:
  - name: mounts
    image: busybox
    command: [grep, ' /kernel/unprivileged_bpf_disabled ', /proc/mounts]
    volumeMounts: [{name: kernel, mountPath: /kernel}]
YAML
  expect "the machine's sysctls are read-only in pods" prints ' proc ro,' demo logs sysctls
  demo delete pod sysctls
}

wait_for_cilium() {
  TIMEOUT_SECONDS=$STARTUP_TIMEOUT_SECONDS expect "Cilium's agents are ready" \
    kubectl -n kube-system rollout status --timeout 30s daemonset/cilium
  expect 'the nodes are Ready' kubectl wait --for=condition=Ready --timeout=0 nodes --all
  expect 'they have no taints' prints '^$' field '.items[*].spec.taints' nodes
}

check_traffic() { # NODE OTHER-NODE
  local in_pod=(demo exec "$(pod "$1")" -- "${CURL[@]}") node port
  expect "$1 routes to the pod on $2 through Cilium" prints 'dev cilium_host' on "$1" ip route get "$(pod_ip "$2")"
  expect "the pod on $1 reaches it without NAT" prints " saw $(pod_ip "$1")$" "${in_pod[@]}" "$(pod_ip "$2")"
  expect "it reaches both pods by the Service's name" reaches_both_pods "${in_pod[@]}" web-app-service
  expect 'it reaches the API server' prints '^ok$' "${in_pod[@]}" --insecure https://kubernetes.default/readyz
  expect 'it reaches a host outside the cluster' "${in_pod[@]}" "$REGISTRY/v2/"
  expect "$1 reaches both pods by the cluster IP" reaches_both_pods \
    on "$1" "${CURL[@]}" "$(field .spec.clusterIP -n cilium-demo service/web-app-service)"
  expect "so does the ingress of $1" ingress_works "$1"
  for port in $NODE_PORT $LOAD_BALANCER_PORT; do
    expect "so does the router at $1:$port" reaches_both_pods "${CURL[@]}" "${ADDRESS[$1]}:$port"
    for node in "$@"; do
      expect "so does the pod on $1 at $node:$port" reaches_both_pods "${in_pod[@]}" "${ADDRESS[$node]}:$port"
    done
  done
}

check_ingress_policy() {
  local node
  apply_policy web-app 'ingress: [from: [podSelector: {matchLabels: {app: web-app}}]]'
  for node in node-1 node-2; do
    expect "a NetworkPolicy isolates the pod on $node" prints "$TIMED_OUT" from_client "$(pod_ip $node)"
  done
  expect 'it admits the selected pods' reaches_both_pods demo exec "$(pod node-1)" -- "${CURL[@]}" web-app-service
  expect 'it rejects another node' prints "$TIMED_OUT" on node-1 "${CURL[@]}" "$(pod_ip node-2)"
  demo apply -f - <<YAML
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: allow-ingress}
spec:
  endpointSelector: {matchLabels: {app: web-app}}
  ingress: [fromEntities: [host, remote-node]]
YAML
  expect "the manual's rule admits the ingress" ingress_works node-1
  demo delete networkpolicy/web-app ciliumnetworkpolicy/allow-ingress
}

check_egress_policy() {
  local web='{to: [podSelector: {matchLabels: {app: web-app}}]}'
  local ports='ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]'
  apply_policy client "egress: [$web, {$ports}]"
  expect 'an egress policy blocks other hosts' prints "$TIMED_OUT" from_client "$REGISTRY/v2/"
  expect "the manual's rule allows DNS" reaches_both_pods from_client web-app-service
  apply_policy client "egress: [$web, {to: [ipBlock: {cidr: 10.96.0.10/32}], $ports}]"
  expect 'an ipBlock does not' prints 'Resolving timed out' from_client web-app-service
  demo apply -f - <<YAML
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: allow-dns}
spec:
  endpointSelector: {matchLabels: {app: client}}
  egress: [{toEntities: [host], toPorts: [ports: [{port: "53", protocol: ANY}]]}]
YAML
  expect 'the entity host does' reaches_both_pods from_client web-app-service
  demo delete networkpolicy/client ciliumnetworkpolicy/allow-dns
}

# Only one Gateway gets the port on the nodes. The ingress serves the other by listening on a node port.
check_gateways() {
  local name port
  kubectl apply --server-side -f "$out/gateway-api" >/dev/null
  for name in first second; do
    expect "the $name Gateway is created" apply_gateway $name
    expect 'a pod reaches the web app through it' gateway_works $name
  done
  for port in $GATEWAY_PORT "$(gateway_service 'ports[0].nodePort' second)"; do
    expect "so does the router at node-1:$port" reaches_both_pods "${CURL[@]}" "${ADDRESS[node-1]}:$port"
  done
  demo delete gateways,httproutes --all
}

check_agent_restart() {
  local start_time=(demo exec client -- cut -d ' ' -f 22 /proc/1/stat) before
  before=$("${start_time[@]}")
  restart_minik8s node-1
  check_traffic node-1 node-2
  expect 'its container kept running' prints "^$before$" "${start_time[@]}"
  expect 'the pods passed CNI CHECK' prints '^$' demo get events --field-selector reason=NetworkCheckFailed -o name
}

replace_service_proxy() {
  local node
  helm upgrade cilium "$out/chart" --namespace kube-system --reuse-values --set nodePort.bindProtection=false \
    --set "kubeProxyReplacement=true,k8sServiceHost=${ADDRESS[server]},k8sServicePort=6443" >/dev/null
  wait_for_cilium
  expect 'the built-in Service proxy still has its rules' prints '^[1-9]' count_node_port_rules node-1
  restart_minik8s server --disable-kube-proxy
  for node in node-1 node-2; do
    expect "$node has no Service rules" prints '^0$' count_node_port_rules $node
  done
}

# Cilium now has to start without any Service proxy, and before the pods that need it.
check_reboot() {
  local node booted
  for node in node-1 node-2; do power_off $node; done
  booted=$(date --utc +%FT%TZ)
  for node in node-1 node-2; do power_on $node; done
  TIMEOUT_SECONDS=$STARTUP_TIMEOUT_SECONDS expect 'all pods are ready after a reboot' prints '^$' unready_pods "$booted"
  addon_verify
}

count_allocated_addresses() {
  local node agent
  for node in node-1 node-2; do
    agent=$(field '.items[0].metadata.name' -n kube-system pods -l k8s-app=cilium --field-selector spec.nodeName=$node)
    kubectl -n kube-system exec "$agent" -c cilium-agent -- cilium-dbg status --all-addresses
  done | grep -c cilium-demo/
}

apply_gateway() { # NAME
  demo apply -f - <<YAML
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: $1}
spec: {gatewayClassName: minik8s, listeners: [{name: web, port: $GATEWAY_PORT, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: $1}
spec: {parentRefs: [name: $1], rules: [backendRefs: [{name: web-app-service, port: 80}]]}
YAML
}

apply_policy() { # APP RULES
  demo apply -f - <<YAML
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: $1}
spec: {podSelector: {matchLabels: {app: $1}}, $2}
YAML
}

# The web app responds with "POD saw CLIENT-ADDRESS".
reaches_both_pods() { # COMMAND... URL
  local responses
  responses=$("${@:1:$#-1}" --fail --fail-early --header 'Connection: close' "${!#}/[1-20]") || return
  echo "$responses"
  [ "$(grep -o '^web-app-.* saw' <<<"$responses" | sort -u | wc -l)" = 2 ]
}

count_node_port_rules() { on "$1" nft list maps | grep -c "\. $NODE_PORT :"; }
gateway_works() { reaches_both_pods from_client "$(gateway_service clusterIP "$1"):$GATEWAY_PORT"; }
gateway_service() { field ".items[0].spec.$1" -n cilium-demo services -l "gateway.networking.k8s.io/gateway-name=$2"; }
ingress_works() { reaches_both_pods "${CURL[@]}" --header 'Host: web.example' "${ADDRESS[$1]}"; }
from_client() { demo exec client -- "${CURL[@]}" "$@"; }
pod() { web_app_field metadata.name "$1"; }
pod_ip() { web_app_field status.podIP "$1"; }
web_app_field() { field ".items[0].$1" -n cilium-demo pods -l app=web-app --field-selector "spec.nodeName=$2"; }
demo() { kubectl --namespace cilium-demo "$@"; }
