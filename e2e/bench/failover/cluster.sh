# shellcheck shell=bash
# For trial.sh and soak.sh: hosts on one switch, with the timers of docs/operate/node-loss.md. The first three
# run `server --node`, and the others an agent. The script's own namespace is the switch and the outside client.

: "${binary:?}" "${here:?}" "${logs:?}"
. "$here/../../lib/assert.sh"
. "$here/../../lib/isolate.sh"
. "$here/../../lib/network.sh"

readonly SUBNET=10.77.0 SERVERS=3 NODE_PORT=30080
readonly TIMERS=(--node-monitor-grace-period=20s --default-{not-ready,unreachable}-toleration-seconds=5)
node_flags=()
daemon_pid=()

on() { in_netns "host-$1" "${@:2}"; } # HOST COMMAND...

add_host() { # HOST
  add_netns "host-$1" "$SUBNET.$1" "port-$1"
  mkdir -p "$CLUSTER_DIR/node-$1/agent/images"
  ln "$CLUSTER_DIR/images.tar" "$CLUSTER_DIR/node-$1/agent/images/"
  : >"$logs/node-$1.log"
}

start_daemon() { # HOST
  local command=(agent) token=token
  if (($1 <= SERVERS)); then
    command=(server --node --advertise-address "$SUBNET.$1" --load-balancer-pool "$SUBNET.128/26" "${TIMERS[@]}")
    token=server-token
  fi
  [ "$1" = 1 ] || command+=(--join "https://$SUBNET.1:6443" --token-file "$CLUSTER_DIR/node-1/$token")
  # Not through `on`, for which $! would be a subshell.
  nsenter "--net=/run/netns/host-$1" "$binary" "${command[@]}" "${node_flags[@]}" --data-dir "$CLUSTER_DIR/node-$1" \
    --run-dir "/run/node-$1" --node-name "node-$1" --node-ip "$SUBNET.$1" --resolv-conf '' \
    --eviction-hard 'nodefs.available<100Mi' >>"$logs/node-$1.log" 2>&1 &
  daemon_pid[$1]=$!
}

stop_daemon() { # SIGNAL HOST
  kill "-$1" "${daemon_pid[$2]}"
  wait "${daemon_pid[$2]}" 2>/dev/null || true
}

cluster_status() { # JQ-FILTER
  on 1 "$binary" status --json --data-dir "$CLUSTER_DIR/node-1" | jq --exit-status --raw-output "$1"
}

start_cluster() { # HOSTS
  local host
  export KUBECONFIG=$CLUSTER_DIR/node-1/kubeconfig.yaml HOME=$CLUSTER_DIR
  mkdir -p "$logs"
  mount -t tmpfs tmpfs /run
  mount --make-rshared /
  "$here/../../images.sh" "$CLUSTER_DIR/images"
  tar -C "$CLUSTER_DIR/images/oci" -cf "$CLUSTER_DIR/images.tar" .
  create_switch $SUBNET.254
  nft 'add table bridge faults
    add chain bridge faults received { type filter hook prerouting priority 0; }
    add chain bridge faults sent { type filter hook postrouting priority 0; }'
  for host in $(seq "$1"); do
    add_host "$host"
    start_daemon "$host"
    expect "server 1 has written its kubeconfig" test -s "$KUBECONFIG" >/dev/null
    expect "node-$host is Ready" kubectl wait --for=condition=Ready "node/node-$host"
  done
  expect 'all servers vote' cluster_status "[.members[] | select(.voter)] | length == $SERVERS"
  expect 'no node is tainted' prints '^$' field '.items[*].spec.taints' nodes
}

# Runs one replica on each node. With the policy Ignore, a replacement waits for its node; with Honor, it takes another.
deploy_web() { # REPLICAS NODE-TAINTS-POLICY
  kubectl create -f - <<YAML
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: $1
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      topologySpreadConstraints:
      - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, nodeTaintsPolicy: $2,
         labelSelector: {matchLabels: {app: web}}}
      containers:
      - name: web
        image: nginx
        imagePullPolicy: Never
        resources: {requests: {cpu: 500m}}
        startupProbe: {httpGet: {port: 80}, periodSeconds: 1, failureThreshold: 60}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, nodePort: $NODE_PORT}]}
YAML
  expect 'all replicas are ready' kubectl rollout status deployment/web --timeout=30s
}

node_metric() { # HOST SERIES
  kubectl get --request-timeout=10s --raw "/api/v1/nodes/node-$1/proxy/metrics" |
    awk -v series="$2" '$1 == series { print $2; found = 1 } END { exit !found }'
}

# A node avoids only peers that have responded before.
expect_probing() { # HOST
  expect "node-$1 probes all other nodes" prints "^$((${#daemon_pid[@]} - 1))\$" \
    node_metric "$1" 'minik8s_failure_detector_peers{state="responding"}' >/dev/null
}
