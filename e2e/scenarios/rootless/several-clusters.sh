#!/bin/bash
# One user runs three rootless clusters with the same Ingress, and then one from a file of kind. `make test` runs this.
#
# usage: several-clusters.sh MINIK8S
set -euo pipefail
binary=$(realpath "${1:?usage: several-clusters.sh MINIK8S}")
: "${TIMEOUT_SECONDS:=60}"
# shellcheck source=../rootless/lib.sh
. "$(dirname "$0")/lib.sh"

minik8s() { as alice minik8s "$@"; }
kubectl() { as alice kubectl --context "$@"; }
request() { as alice curl --fail --silent --show-error --max-time 5 "$@"; }

port_of() { # CLUSTER FIELD
  minik8s dev ls "$1" -o json | sed -nE "s/.*\"$2\": ([0-9]+).*/\1/p"
}

# Serves the cluster's name by an Ingress and a load balancer. The host s.localhost redirects to HTTPS.
deploy() { # CLUSTER
  minik8s kubeconfig --name "$1" --merge
  local context=minik8s-$1
  kubectl "$context" run web --image busybox --overrides '{"spec": {"terminationGracePeriodSeconds": 0}}' -- \
    sh -c "echo $1 >/tmp/index.html; exec httpd -f -h /tmp"
  kubectl "$context" expose pod web --type LoadBalancer --port 8080 --target-port 80
  kubectl "$context" create ingress web --rule 'web.localhost/*=web:8080'
  kubectl "$context" create ingress s --rule 's.localhost/*=web:8080,tls' \
    --annotation nginx.ingress.kubernetes.io/force-ssl-redirect=true
}

check_urls() { # CLUSTER...
  local name
  for name; do
    expect "$name answers at its own URL" prints "^$name\$" request "web.localhost:${http_port[$name]}"
    expect "$name redirects to itself" prints "^$name\$" request -kL "s.localhost:${http_port[$name]}"
  done
}

check_three_clusters() {
  local name starts=()
  local -A http_port
  minik8s dev --detach --name a --registries "$CLUSTER_DIR/registries.yaml"
  deploy a
  expect 'the first cluster has the load balancer' prints '^a$' request localhost:8080
  # As two CI jobs do.
  for name in b c; do
    minik8s dev --detach --name $name --registries "$CLUSTER_DIR/registries.yaml" &
    starts+=($!)
  done
  wait "${starts[0]}"
  wait "${starts[1]}"
  for name in b c; do deploy $name; done
  for name in a b c; do http_port[$name]=$(port_of $name httpPort); done
  expect_now 'a lone cluster has the usual ports' test "${http_port[a]} $(port_of a httpsPort)" = '20080 20443'
  check_urls a b c

  for name in a b c; do minik8s dev stop $name; done
  for name in c b; do minik8s dev start $name; done
  check_urls c b
  expect_now "a stopped cluster's Ingress port is unused" fails request web.localhost:20080
  expect_now "so is its load balancer's" fails request localhost:8080
  minik8s dev start a
  check_urls a b c
  expect 'the load balancer is back' prints '^a$' request localhost:8080
  minik8s dev rm a
  expect 'a deleted cluster leaves it to another' prints '^[bc]$' request localhost:8080
  expect_now '--all conflicts with --name' prints 'cannot be used with' minik8s dev rm --all --name b
  as alice MINIK8S_NAME=b minik8s dev rm --all
  expect_now 'no cluster is left' prints '"clusters": \[\]' minik8s dev ls -o json
  minik8s dev rm --ignore-not-found a
}

# Neither fsGroup nor a missing subPath changes the files of a read-only mount.
check_read_only_mount() {
  local before
  before=$(ls -lnAR "$CLUSTER_DIR/alice/src")
  kubectl kind-team apply -f - <<YAML
apiVersion: v1
kind: PersistentVolume
metadata: {name: src}
spec:
  capacity: {storage: 1Mi}
  accessModes: [ReadWriteOnce]
  local: {path: src}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: tier, operator: Exists}]}]}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: src}
spec: {storageClassName: "", volumeName: src, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: claim}
spec:
  terminationGracePeriodSeconds: 0
  securityContext: {fsGroup: 2000}
  volumes: [{name: src, persistentVolumeClaim: {claimName: src}}]
  containers:
  - {name: whole, image: busybox, command: [sleep, "999"], volumeMounts: [{name: src, mountPath: /src}]}
  - {name: part, image: busybox, command: [sleep, "999"], volumeMounts: [{name: src, mountPath: /src, subPath: new}]}
YAML
  expect 'a local volume in the mount is read-only' prints 'Read-only' \
    kubectl kind-team exec claim -c whole -- touch /src/other
  expect 'a missing subPath fails' prints 'subPath .* cannot be mounted' kubectl kind-team get pod claim -o json
  expect_now 'the files are unchanged' test "$(ls -lnAR "$CLUSTER_DIR/alice/src")" = "$before"
}

check_restart() {
  as alice sh -c 'mkdir project && cat >project/k3d.yaml' <<'YAML'
kind: Simple
apiVersion: k3d.io/v1alpha5
volumes: [{volume: "$SOURCE:/src"}]
YAML
  as alice SOURCE=. sh -c 'cd project && minik8s dev --detach --config k3d.yaml'
  minik8s dev stop
  as alice sed -i /^name:/d kind.yaml
  expect_now "a file does not take over another's cluster" prints 'context k3d-k3s-default.*--name' \
    minik8s dev --detach --config kind.yaml
  as alice mv project moved
  expect_now 'a start needs its working directory' prints 'cannot find .*/project' minik8s dev start
  as alice mv moved project
  expect_now "a start repeats the file's variables" minik8s dev start
  minik8s dev rm --all
}

check_kind_file() {
  local name in_pod=(kubectl kind-team exec web --)
  as alice sh -c 'mkdir src && echo mounted >src/index.html && cat >kind.yaml' <<YAML
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
name: team
containerdConfigPatches:
- |
  [plugins."io.containerd.grpc.v1.cri".registry.mirrors."docker.io"]
    endpoint = ["http://$REGISTRY"]
nodes:
- role: control-plane
  extraPortMappings:
  - {containerPort: 30080, hostPort: 8081, listenAddress: 0.0.0.0}
  - {containerPort: 5300, hostPort: 8053, protocol: UDP}
- role: worker
  labels: {tier: web}
  extraPortMappings: [{containerPort: 9000, hostPort: 8082}]
  extraMounts: [{hostPath: ./src, containerPath: /src, readOnly: true}]
YAML
  minik8s dev --detach --config kind.yaml
  minik8s kubeconfig --name team --merge
  kubectl kind-team run web --image busybox --overrides '{"spec": {
    "nodeSelector": {"tier": "web"}, "terminationGracePeriodSeconds": 0,
    "volumes": [{"name": "src", "hostPath": {"path": "/src", "type": "Directory"}}],
    "containers": [{"name": "web", "image": "busybox", "command": ["httpd", "-f", "-h", "/www"],
      "ports": [{"containerPort": 80, "hostPort": 9000}], "volumeMounts": [{"name": "src", "mountPath": "/www"}]}]}}'
  kubectl kind-team create service nodeport web --tcp 80 --node-port 30080
  kubectl kind-team set selector service web run=web
  expect "a worker's hostPort serves the mounted directory" prints '^mounted$' request localhost:8082
  expect 'another machine reaches the node port' prints '^mounted$' on_router curl -sS --max-time 5 $HOST_IP:8081
  expect_now 'another user does not reach a port at localhost' fails as bob curl -sS --max-time 5 localhost:8082
  expect_now 'the mount is read-only' prints 'Read-only' "${in_pod[@]}" touch /www/new
  check_read_only_mount
  minik8s dev exec team -- "$(type -P dnsmasq)" --no-daemon --conf-file=/dev/null --port 5300 \
    --address=/udp.test/192.0.2.7 &
  expect 'a UDP port is mapped' prints 192.0.2.7 busybox nslookup -type=a udp.test 127.0.0.1:8053
  busybox httpd -p 7000 -h "$CLUSTER_DIR/alice/src"
  for name in minik8s docker k3d; do
    expect "a pod reaches host.$name.internal" prints '^mounted$' \
      "${in_pod[@]}" timeout 5 wget -qO- "host.$name.internal:7000"
  done

  expect_now 'the first node cannot stop alone' prints "server's process" minik8s dev stop team --node 1
  minik8s dev stop team --node 2
  expect_now "a stopped node's pod is gone" fails pgrep -f 'httpd -f -h /www'
  minik8s dev start team --node 2
  expect 'it runs again' prints '^mounted$' request localhost:8082
  minik8s dev rm team
  expect_now 'the mounted directory stays' test -s "$CLUSTER_DIR/alice/src/index.html"
  expect_now 'the data directory is gone' test ! -e "$CLUSTER_DIR/alice/.local/share/minik8s"
}

isolate "$@"
trap '[ $? = 0 ] || tail -n 40 "$CLUSTER_DIR"/*/.local/share/minik8s/*/dev.log' EXIT
set_up_host "$binary"
# shellcheck disable=SC2119
start_registry
check_three_clusters
check_kind_file
check_restart
