# shellcheck shell=bash
# A stand-in for Velero 1.18.3. It uses the node as Velero's node agent and data mover do, with tar in place of Kopia.
: "${work:?}"
PODS_DIR=/var/lib/kubelet/pods

addon_install() {
  kubectl create namespace velero
  create_shop node-1 'echo order-1 >/data/orders; echo cart-1 >/cache/carts'
  # The node agent also expects a directory for a static pod, and for one without volumes.
  on node-1 tee /var/lib/minik8s/agent/pod-manifests/static.yaml >/dev/null <<YAML
apiVersion: v1
kind: Pod
metadata: {name: static, namespace: velero}
spec: {containers: [{name: main, image: busybox, command: [sleep, '86400']}]}
YAML
  expect 'the application runs' is_ready shop app
  expect 'the static pod runs' is_ready velero static-node-1
  local node
  for node in "${NODES[@]}"; do run_with_host_path "agent-$node" "$node" $PODS_DIR; done
}

addon_verify() {
  local node
  for node in "${NODES[@]}"; do expect "the stand-in finds every pod of $node" finds_all_pods "$node"; done
}

addon_check() {
  local volume
  for volume in data cache; do
    run_data_mover "backup-$volume" node-1 $volume
    kubectl -n velero exec "backup-$volume" -- tar -c -C /host . >"$work/$volume.tar"
    kubectl -n velero delete pod "backup-$volume"
  done
  kubectl delete namespace shop --timeout "${TIMEOUT_SECONDS}s"

  create_shop node-2 'until [ -e /data/.velero ] && [ -e /cache/.velero ]; do sleep 1; done'
  expect 'the pod waits for its data' prints startedAt field '.status.initContainerStatuses[0].state' -n shop pod app
  for volume in data cache; do
    run_data_mover "restore-$volume" node-2 $volume
    kubectl -n velero exec -i "restore-$volume" -- sh -ec 'tar -x -C /host; mkdir /host/.velero' <"$work/$volume.tar"
    kubectl -n velero delete pod "restore-$volume"
  done
  expect 'the stand-in has restored both volumes on the other node' prints $'^order-1\ncart-1$' \
    kubectl -n shop exec app -c main -- cat /data/orders /cache/carts
}

# As validatePodVolumesHostPath in pkg/cmd/cli/nodeagent/server.go, which accepts no symlink.
finds_all_pods() { # NODE
  local found
  found=$(kubectl -n velero exec "agent-$1" -- find /host -maxdepth 1 -type d) || return
  kubectl get pods -A --field-selector "spec.nodeName=$1,status.phase=Running" -o json | jq -e --arg found "$found" '
    select(.items != [])
    | [.items[].metadata | "/host/" + (.annotations["kubernetes.io/config.mirror"] // .uid)] - ($found / "\n")
    | ., length == 0'
}

# As pkg/exposer/host_path.go: the node agent finds the volume, and a new pod mounts that host path.
run_data_mover() { # NAME NODE VOLUME
  local dir=$3 uid path
  [ "$3" != data ] || dir=$(field .spec.volumeName -n shop pvc data)/mount
  uid=$(field .metadata.uid -n shop pod app)
  path=$(kubectl -n velero exec "agent-$2" -- sh -c "cd /host && ls -d $uid/volumes/*/$dir")
  run_with_host_path "$1" "$2" "$PODS_DIR/$path"
}

run_with_host_path() { # NAME NODE PATH
  kubectl -n velero create -f - <<YAML
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  nodeName: $2
  terminationGracePeriodSeconds: 1
  volumes: [{name: host, hostPath: {path: "$3"}}]
  containers:
  - name: main
    image: busybox
    command: [sleep, '86400']
    volumeMounts: [{name: host, mountPath: /host, mountPropagation: HostToContainer}]
YAML
  expect "$1 runs" is_ready velero "$1"
}

create_shop() { # NODE INIT-SCRIPT
  local mounts='[{name: data, mountPath: /data}, {name: cache, mountPath: /cache}]'
  kubectl create namespace shop
  expect 'the namespace has its ServiceAccount' kubectl -n shop get serviceaccount default
  kubectl -n shop create -f - <<YAML
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: app}
spec:
  nodeSelector: {kubernetes.io/hostname: $1}
  terminationGracePeriodSeconds: 1
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}, {name: cache, emptyDir: {}}]
  initContainers: [{name: init, image: busybox, command: [sh, -ec, '$2'], volumeMounts: $mounts}]
  containers: [{name: main, image: busybox, command: [sleep, '86400'], volumeMounts: $mounts}]
YAML
}

is_ready() { kubectl -n "$1" wait --for=condition=Ready --timeout=0 pod "$2"; }
