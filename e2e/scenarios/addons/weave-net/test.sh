# shellcheck shell=bash
# A stand-in for Weave Net's DaemonSet (router.sh) and CNI plugin (plugin.sh).

# shellcheck disable=SC2034
SERVER_FLAGS=(--cluster-cidr 10.32.0.0/12) AGENT_FLAGS=(--cni-conf /etc/cni/net.d)
readonly HOST_PORT=8080

addon_install() {
  local node
  expect 'the nodes are NotReady' kubectl wait --for=condition=Ready=False --timeout=0 node "${NODES[@]}"
  create_daemon_set
  expect 'the nodes become Ready' kubectl wait --for=condition=Ready --timeout=0 node "${NODES[@]}"
  kubectl create namespace weave-demo
  expect 'the namespace has its ServiceAccount' demo get serviceaccount default
  for node in "${NODES[@]}"; do
    run_web_server "web-$node" "$node" "{containerPort: 80, hostPort: $HOST_PORT}"
    demo expose pod "web-$node" --type NodePort
  done
  run_web_server client node-1
  demo create ingress web --rule 'web.test/*=web-node-2:80'
}

addon_verify() {
  local node port
  port=$(field '.spec.ports[0].nodePort' -n weave-demo service web-node-2)
  for node in "${NODES[@]}"; do
    expect "a Service on $node sees the client's address" sees_client "web-$node"
    expect "a pod on $node reaches itself by its Service" prints "^web-$node " request_from "web-$node" "web-$node"
    expect "$node serves a host port" prints "^web-$node " request "${ADDRESS[$node]}:$HOST_PORT"
    expect "$node serves a node port" prints '^web-node-2 ' request "${ADDRESS[$node]}:$port"
    expect "$node serves an Ingress" prints '^web-node-2 ' request --header 'Host: web.test' "${ADDRESS[$node]}"
    expect "$node keeps the router's condition" prints '^WeaveIsUp$' \
      field '.status.conditions[?(@.type=="NetworkUnavailable")].reason' node "$node"
  done
  expect 'a pod reaches a host outside the cluster' request_from client "$REGISTRY/v2/"
}

addon_check() {
  expect "a pod of node-2 has an address in node-1's podCIDR" \
    test "$(pod_ip web-node-2 | cut -d . -f 1-3).0/24" = "$(field .spec.podCIDR node node-1)"
  expect "the router has the node's machine ID" \
    test "$(router cat /host/etc/machine-id)" = "$(on node-1 cat /etc/machine-id)"
  expect "the router shares the node's iptables lock" \
    test "$(router stat -c %d:%i /run/xtables.lock)" = "$(on node-1 stat -c %d:%i /run/xtables.lock)"
  check_network_policy

  # After a reboot, the configuration exists, but ADD and DEL fail until the router runs.
  restart_minik8s node-1
  reboot_host node-2
  addon_verify
  demo delete pod web-node-2 --timeout "${TIMEOUT_SECONDS}s"
  expect 'all addresses of node-2 are released' prints '^$' on node-2 find /var/lib/cni/networks/weave -name '10.*'
}

check_network_policy() {
  demo create -f - <<YAML
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec: {podSelector: {}, ingress: [from: [podSelector: {matchLabels: {app: client}}]]}
YAML
  expect 'the agent denies a pod of another node' prints 'curl: \((7|28)\)' request_from web-node-1 web-node-2
  expect 'the agent denies a pod of its own node' prints 'curl: \((7|28)\)' request_from web-node-1 "$(pod_ip client)"
  expect 'the agent allows the selected pod' sees_client web-node-2
  demo delete networkpolicy web
}

create_daemon_set() {
  kubectl -n kube-system create serviceaccount weave-net
  kubectl create clusterrole weave-net --verb list,patch --resource nodes,nodes/status
  kubectl create clusterrolebinding weave-net --clusterrole weave-net --serviceaccount kube-system:weave-net
  kubectl -n kube-system create -f - <<YAML
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: weave-net}
spec:
  selector: {matchLabels: {name: weave-net}}
  template:
    metadata: {labels: {name: weave-net}}
    spec:
      hostNetwork: true
      priorityClassName: system-node-critical
      serviceAccountName: weave-net
      securityContext: {seLinuxOptions: {}}
      tolerations: [{effect: NoSchedule, operator: Exists}, {effect: NoExecute, operator: Exists}]
      initContainers:
      - name: weave-init
        image: weave-stand-in
        args: [install_plugin]
        securityContext: {privileged: true}
        volumeMounts: [{name: opt, mountPath: /host/opt}, {name: etc, mountPath: /host/etc}]
      containers:
      - name: weave
        image: weave-stand-in
        args: [run]
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        securityContext: {privileged: true}
        readinessProbe: {httpGet: {host: 127.0.0.1, port: 6784, path: /range}}
        volumeMounts:
        - {name: dbus, mountPath: /host/var/lib/dbus, readOnly: true}
        - {name: machine-id, mountPath: /host/etc/machine-id, readOnly: true}
        - {name: lock, mountPath: /run/xtables.lock}
      volumes:
      - {name: opt, hostPath: {path: /opt}}
      - {name: etc, hostPath: {path: /etc}}
      # This path does not exist.
      - {name: dbus, hostPath: {path: /var/lib/dbus}}
      - {name: machine-id, hostPath: {path: /etc/machine-id}}
      - {name: lock, hostPath: {path: /run/xtables.lock, type: FileOrCreate}}
YAML
  expect 'the routers are ready' prints '^2$' field .status.numberReady -n kube-system daemonset weave-net
}

run_web_server() { # NAME NODE [PORT]
  demo create -f - <<YAML
apiVersion: v1
kind: Pod
metadata: {name: $1, labels: {app: $1}}
spec:
  nodeSelector: {kubernetes.io/hostname: $2}
  containers: [{name: main, image: nginx, ports: [${3:-}]}]
YAML
}

router() { # COMMAND...
  local pod
  pod=$(kubectl -n kube-system get pods -l name=weave-net --field-selector spec.nodeName=node-1 -o name)
  kubectl -n kube-system exec "$pod" -c weave -- "$@"
}

sees_client() { prints "^$1 saw $(pod_ip client)\$" request_from client "$1"; }
pod_ip() { field .status.podIP -n weave-demo pod "$1"; }
request() { curl --silent --show-error --max-time 5 "$@"; }
request_from() { demo exec "$1" -- curl --silent --show-error --fail --max-time 5 "$2"; }
demo() { kubectl --namespace weave-demo "$@"; }
