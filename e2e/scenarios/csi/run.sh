#!/bin/bash
# Volumes of a storage driver, from the claim to the end: made, attached, mounted, grown, given to another pod, restored from a
# snapshot, removed. The driver is our own, a directory for each volume. What stands beside it is the Kubernetes project's: the
# programs, their roles and the definitions of snapshots come from its Go modules. Needs Go, and what ../../bench/lib.sh needs.
# usage: run.sh MINIK8S [PROGRAMS]
# PROGRAMS is a directory in which the built programs stay for the next time: to build them takes some minutes.
set -euo pipefail
# Mounts are shared, as systemd has them, but with none of this machine's.
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=1 exec unshare --mount --propagation private "$0" "$@"
mount --make-rshared /
bin=$(readlink -f "${1:?usage: run.sh MINIK8S [PROGRAMS]}"); here=$(readlink -f "$(dirname "$0")")
node=csi
. "$here/../../bench/lib.sh"
programs=$(readlink -m "${2:-$dir/programs}")
project=github.com/kubernetes-csi

# All are built in one module, so that what they share is compiled once.
build() (
  local commands=("$project"/{node-driver-registrar/cmd/csi-node-driver-registrar,external-provisioner/v6/cmd/csi-provisioner}
    "$project"/{external-attacher/v4/cmd/csi-attacher,external-resizer/v2/cmd/csi-resizer}
    "$project"/external-snapshotter/v8/cmd/{csi-snapshotter,snapshot-controller})
  mkdir -p "$dir/module" "$programs"; cd "$dir/module"; cp "$here/driver.go" .
  { go mod init driver && go get "${commands[@]/%/@latest}" $project/external-snapshotter/client/v8@latest; } 2>log || { cat log; exit 1; }
  CGO_ENABLED=0 go build -trimpath -ldflags='-s -w' -o "$programs/" . "${commands[@]}"
  go list -m "$project/..."
)
source_of() { go -C "$dir/module" list -m -f '{{.Dir}}' "$project/$1"; }

await() { # WHAT COMMAND...
  local what=$1; shift
  (soon "$@") && { echo "$what"; return; }
  echo "not in time: $what"
  k get pods,pvc,pv,volumeattachments,csinodes,volumesnapshots,volumesnapshotcontents -A
  k get events -A | tail -n 12
  for of in ds/dir deploy/snapshot-controller; do k -n kube-system logs $of --all-containers --prefix --tail=8 | cut -c1-400; done
  exit 1
}
says() { [ "$("${@:2}")" = "$1" ]; } # TEXT COMMAND...
is() { says "$3" k get "$1" -o jsonpath="$2"; }
gone() { local left; left=$(k get "$1" -o name) && [ -z "$left" ]; }
ready() { k wait --for=condition=Ready "pod/$1" --timeout=0; }
apply() { k apply "$@" >/dev/null; }
delete() { k delete --wait=false "$@" >/dev/null; }
claim() { # NAME [SOURCE]
  apply -f - <<Y
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1}
spec: {storageClassName: dir, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, dataSource: ${2:-null}}
Y
}
pod() { # NAME CLAIM COMMAND
  apply -f - <<Y
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  terminationGracePeriodSeconds: 0
  securityContext: {fsGroup: 4321}
  containers: [{name: c, image: busybox, command: [sh, -c, "$3; exec sleep 3600"], volumeMounts: [{name: data, mountPath: /data}]}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: $2}}]
Y
}
driver() { sed "s|PROGRAMS|$programs|; s|VOLUMES|$dir/volumes|" "$here/driver.yaml"; }

install() {
  local snapshotter of; snapshotter=$(source_of external-snapshotter/v8)/deploy/kubernetes
  apply -k "$(source_of external-snapshotter/client/v8)/config/crd"
  k wait --for=condition=Established crd --all >/dev/null
  apply -f "$snapshotter/snapshot-controller/rbac-snapshot-controller.yaml" -f "$snapshotter/csi-snapshotter/rbac-csi-snapshotter.yaml"
  k patch --local -o yaml -f "$snapshotter/snapshot-controller/setup-snapshot-controller.yaml" -p "spec: {template: {spec: {
    containers: [{name: snapshot-controller, image: busybox, command: [/programs/snapshot-controller],
                  volumeMounts: [{name: programs, mountPath: /programs}]}],
    volumes: [{name: programs, hostPath: {path: $programs}}]}}}" | apply -f -
  for of in provisioner/v6 attacher/v4 resizer/v2; do apply -f "$(source_of external-$of)/deploy/kubernetes/rbac.yaml"; done
  for of in provisioner attacher resizer snapshotter; do
    k create clusterrolebinding dir-$of --clusterrole external-$of-runner --serviceaccount kube-system:dir >/dev/null
  done
  driver | apply -f -
}
# The network namespaces of others come and go meanwhile.
mounts_of_host() { cut -d' ' -f2 /proc/mounts | grep -v -e "^$dir/" -e '^/run/netns/'; }

build; host_up; registry_up
mounts_of_host >"$dir/mounts"
cluster_up; disown "$server" "$agent"; install
await "the driver is known" is csinodes '{.items[0].spec.drivers[0].name}' dir.example.com

claim data; pod first data "echo kept >/data/file"
await "a pod has its volume" ready first
await "it is its group's" says 4321 k exec first -- stat -c %g /data
await "the node says so" is nodes '{.items[0].status.volumesInUse[*]}' \
  "kubernetes.io/csi/dir.example.com^$(k get pvc data -o jsonpath='{.spec.volumeName}')"
k patch pvc data -p '{"spec":{"resources":{"requests":{"storage":"2Gi"}}}}' >/dev/null
# Like the kubelet, the node reads the size of a mounted volume once a minute.
patience=120 await "it has grown" is pvc/data '{.status.capacity.storage}' 2Gi
delete pod first
await "it is detached" gone volumeattachments
pod second data "cat /data/file"
await "another pod finds what was written" says kept k logs second

apply -f - <<Y
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata: {name: then}
spec: {volumeSnapshotClassName: dir, source: {persistentVolumeClaimName: data}}
Y
await "a snapshot is taken" is volumesnapshot/then '{.status.readyToUse}' true
k exec second -- sh -c 'echo changed >/data/file'
claim restored "{apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: then}"; pod third restored "cat /data/file"
await "a claim restored from it has what was then" says kept k logs third

delete pods,pvc,volumesnapshots --all
await "volumes and snapshot are gone" gone pv,volumeattachments,volumesnapshots,volumesnapshotcontents
await "and so is their data" says '' ls -A "$dir/volumes"
driver | delete -f -
await "the driver is gone" is csinodes '{.items[0].spec.drivers[*].name}' ''
await "and so is its pod" says '' k -n kube-system get pods -l app=dir -o name
await "no volume is left mounted" says '' grep -E 'kubernetes.io[~/]csi' /proc/mounts
# What a container mounted is not left to the host, which would take away its own directories with it.
mounts_of_host | diff "$dir/mounts" -
echo "the host has the mounts that it had"
