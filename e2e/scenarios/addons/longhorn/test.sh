# shellcheck shell=bash
# A stand-in for Longhorn 1.13.1. It uses the node as Longhorn's manager and CSI plugin do, with a loop device in place
# of an iSCSI disk.

: "${out:?}" "${work:?}"
# shellcheck disable=SC2034
NODE_COUNT=1
readonly ROOT_DIR=/var/lib/kubelet DEVICE=/dev/longhorn/data
readonly CSI_DIR=$ROOT_DIR/plugins/kubernetes.io/csi SOCKET_DIR=$ROOT_DIR/plugins/driver.longhorn.io
readonly STAGING_PATH=$CSI_DIR/driver.longhorn.io/data/globalmount

addon_install() {
  # Hosts share the machine's /dev, in which the test must not create files.
  on node-1 sh -ec 'mount --mkdir -t tmpfs tmpfs /run/dev; cp -ax /dev/. /run/dev
    mount --bind /dev/pts /run/dev/pts; mount --rbind /run/dev /dev'
  kubectl create -f "$out/crds.yaml" >/dev/null
  expect "Longhorn's CRDs are established" kubectl wait --for=condition=Established --timeout=0 -f "$out/crds.yaml"
  kubectl create namespace longhorn-system
  expect 'the namespace has its ServiceAccount' longhorn get serviceaccount default
  create_plugin
}

addon_verify() {
  local namespaces=(/proc/self/ns/{mnt,net,uts})
  expect "nsmounter enters the node's namespaces through PID 1" \
    test "$(plugin nsmounter readlink "${namespaces[@]}")" = "$(on node-1 readlink "${namespaces[@]}")"
}

addon_check() {
  check_custom_resources
  check_root_dir
  check_block_volume
  check_shared_volume
}

check_custom_resources() {
  longhorn create -f - <<YAML
apiVersion: longhorn.io/v1beta2
kind: Node
metadata: {name: node-1}
spec: {allowScheduling: true, disks: {default: {path: /var/lib/longhorn, diskType: filesystem}}}
---
apiVersion: longhorn.io/v1beta2
kind: Volume
metadata: {name: data}
spec: {size: '16777216', numberOfReplicas: 1, encrypted: false}
YAML
  longhorn patch lhv data --subresource status --type merge --patch '{"status": {"state": "attached"}}'
  expect "a Volume's table shows its status" prints 'data .* attached' longhorn get lhv
  expect 'a transition rule is enforced' prints 'Encrypted is immutable' \
    longhorn patch lhv data --type merge --patch '{"spec": {"encrypted": true}}'
  longhorn delete nodes.longhorn.io node-1
  expect "the Node outlives Longhorn's of the same name, and has what the environment check reads" \
    prints "^$(uname -r) .*Linux" field ".status.nodeInfo['kernelVersion','osImage']" node node-1
}

# As app/get_proc_arg.go. Without either process, the driver deployer needs the chart value csi.kubeletRootDir.
check_root_dir() {
  longhorn run detect --image longhorn-stand-in --restart Never --privileged \
    --overrides '{"spec": {"hostPID": true}}' -- bash -c 'grep -l 10.77.0.1:644[3] /proc/*/cmdline; bash /detect-root-dir'
  expect "the pod sees the agent's process" prints '^/proc/[0-9]+/cmdline' longhorn logs detect
  expect 'the root directory is not detected' prints 'Proc not found: kubelet.*Proc not found: k3s' longhorn logs detect
  plugin touch /csi/marker /registration/.marker
  expect 'the socket directories are below the default one' \
    on node-1 rm $SOCKET_DIR/marker $ROOT_DIR/plugins_registry/.marker
}

check_block_volume() {
  local target mounts
  attach_device
  longhorn run app --image busybox -- sleep 86400
  expect 'the application runs' is_ready app
  target=$ROOT_DIR/pods/$(field .metadata.uid -n longhorn-system pod app)/volumes/kubernetes.io~csi/data/mount
  plugin sh -ec "mkdir -p $STAGING_PATH $target; mount -t ext4 $DEVICE $STAGING_PATH
    mount --bind $STAGING_PATH $target; echo order-1 >$STAGING_PATH/orders"
  expect "the plugin's mounts propagate to the node" prints '^order-1$' on node-1 cat "$target/orders"
  # As TrimFilesystem in util/util.go.
  mounts=$(device_mounts)
  expect "the volume is trimmed by its path in PID 1's mount table" plugin nsmounter fstrim "${mounts%%$'\n'*}"

  longhorn delete pod plugin
  restart_minik8s node-1
  create_plugin
  expect 'restarts of the plugin and the agent neither remove nor multiply mounts' test "$(device_mounts)" = "$mounts"
  expect 'the new plugin sees the volume' prints '^order-1$' plugin cat "$target/orders"
  plugin umount "$target" $STAGING_PATH
  expect 'its unmounts propagate to the node' prints '^$' device_mounts
  # mkfs opens the device exclusively.
  expect 'no mount namespace keeps the device busy' on node-1 mkfs.ext4 -q $DEVICE
}

# The plugin mounts a ReadWriteMany volume in the node's namespace, where the root directory is a symlink, and then
# looks for it in its own mount table. A tmpfs takes the place of NFS.
check_shared_volume() {
  plugin nsmounter mount -t tmpfs share $STAGING_PATH
  expect "the node's mount propagates to the plugin" prints '^1$' plugin grep -c "^share $STAGING_PATH " /proc/mounts
  plugin umount $STAGING_PATH
  expect 'the plugin unmounts it on the node' prints '^0$' on node-1 grep -c '^share ' /proc/mounts
}

# The device appears after the plugin has started.
attach_device() {
  local loop
  mkfs.ext4 -q "$work/replica.img" 16M
  loop=$(losetup --find --show "$work/replica.img")
  # The kernel defers the detachment until this step has ended and closed the device.
  exec 7<"$loop"
  losetup --detach "$loop"
  plugin nsmounter sh -ec "mkdir ${DEVICE%/*}; mknod $DEVICE b $(stat -c '%Hr %Lr' "$loop")"
}

device_mounts() { plugin awk "\$1 == \"$DEVICE\" { print \$2 }" /host/proc/1/mounts; }

# As NewPluginDeployment in csi/deployment.go, but without /lib/modules, which would be created on this machine.
create_plugin() {
  longhorn create -f - <<YAML
apiVersion: v1
kind: Pod
metadata: {name: plugin}
spec:
  nodeName: node-1
  terminationGracePeriodSeconds: 1
  containers:
  - name: main
    image: longhorn-stand-in
    securityContext: {privileged: true, allowPrivilegeEscalation: true, capabilities: {add: [SYS_ADMIN]}}
    volumeMounts:
    - {name: socket, mountPath: /csi/}
    - {name: registration, mountPath: /registration}
    - {name: staging, mountPath: $CSI_DIR, mountPropagation: Bidirectional}
    - {name: pods, mountPath: $ROOT_DIR/pods, mountPropagation: Bidirectional}
    - {name: dev, mountPath: /dev}
    - {name: proc, mountPath: /host/proc}
    - {name: sys, mountPath: /sys}
  volumes:
  - {name: socket, hostPath: {path: $SOCKET_DIR, type: DirectoryOrCreate}}
  - {name: registration, hostPath: {path: $ROOT_DIR/plugins_registry, type: DirectoryOrCreate}}
  - {name: staging, hostPath: {path: $CSI_DIR, type: DirectoryOrCreate}}
  - {name: pods, hostPath: {path: $ROOT_DIR/pods, type: DirectoryOrCreate}}
  - {name: dev, hostPath: {path: /dev}}
  - {name: proc, hostPath: {path: /proc}}
  - {name: sys, hostPath: {path: /sys}}
YAML
  expect 'the plugin runs' is_ready plugin
}

is_ready() { longhorn wait --for=condition=Ready --timeout=0 pod "$1"; }
plugin() { longhorn exec plugin -- "$@"; }
longhorn() { kubectl --namespace longhorn-system "$@"; }
