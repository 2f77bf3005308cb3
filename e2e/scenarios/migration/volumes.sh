#!/bin/bash
# Moves PostgreSQL, a Helm release and their volumes from the reference cluster, which has k3s' directory layout: first
# to another host, with kills and a full disk, and then on the same machine, with the way back.
#
# usage: volumes.sh MINIK8S REFERENCE_PROGRAMS IMAGE    IMAGE is the layout of ../doctor/image/build.sh
#
# ROWS (default 1,000,000) is the number of rows, each of 1 kB.
set -euo pipefail
here=$(dirname "$(realpath "$0")") binary=$(realpath "$1") programs=$(realpath "$2") image=$(realpath "$3")
dir=$(mktemp -d)
export ORACLE=$dir/reference ORACLE_NETNS=m8s-import-$$ KUBECACHEDIR=$dir/cache MINIK8S_CONFIG=/dev/null
export PATH=$programs:$PATH
readonly CLUSTER=$here/../../reference/cluster.sh SOURCE=$ORACLE/run/admin.kubeconfig
readonly OTHER_NETNS=$ORACLE_NETNS-other OTHER_IP=10.99.0.2 SOURCE_IP=10.99.0.1 REGISTRY=127.0.0.1:5000
# The reference node has this directory as its /var/lib.
readonly VAR_LIB=$ORACLE/run/host/var/lib STORAGE=rancher/k3s/storage
# shellcheck source=lib.sh
. "$here/lib.sh"
# shellcheck source=../../lib/network.sh
. "$here/../../lib/network.sh"
# shellcheck source=../../lib/registry.sh
. "$here/../../lib/registry.sh"

# The source's machine, in whose namespaces the imports run too.
machine=(nsenter "--net=/var/run/netns/$ORACLE_NETNS")
other_host=(nsenter "--net=/var/run/netns/$OTHER_NETNS")
# The running minik8s: how to enter its host, its process, data directory and volumes.
target_host=() target_pid='' data='' target_volumes=''

reference() { "${machine[@]}" kubectl --kubeconfig "$SOURCE" -n lab "$@"; }
target() { "${target_host[@]}" kubectl --kubeconfig "$data/kubeconfig.yaml" -n lab "$@"; }
minik8s() { "${machine[@]}" "$binary" "$@" </dev/null; }
import_flags=(import --volumes --kubeconfig "$SOURCE" --target-kubeconfig "$dir/other.kubeconfig")
sql() { "$1" exec db-0 -- psql postgres://postgres:secret@127.0.0.1 -qAtc "$2"; } # CLUSTER QUERY
rows() { sql "$1" 'select count(*), sum(hashtext(id || body)) from notes'; }      # CLUSTER
source_dir() { echo "$VAR_LIB/$STORAGE"/*_lab_"$1"; }                             # CLAIM
status_of() { "${target_host[@]}" curl -so /dev/null -w '%{http_code}' -H "Host: $1" "http://127.0.0.1$2"; } # HOST PATH

wait_until_ready() { # CLUSTER
  eventually "$1" wait --for=condition=Ready --timeout=1s pod/db-0
  eventually "$1" wait --for='jsonpath={.status.readyReplicas}=2' --timeout=1s deploy/site
}

# Prints all that a copy must keep.
describe_tree() ( # DIRECTORY
  cd "$1"
  export LC_ALL=C
  find . -printf '%p %y %U:%G %m %n %T@ %l\n' | sort
  find . -type f -exec cksum {} + | sort
  find . -print0 | sort -z | xargs -0 getfattr --no-dereference --dump --match - --encoding hex
)

expect_same_files() {
  local claim volume
  for claim in files data-db-0; do
    volume=$(target get pvc $claim -o 'jsonpath={.spec.volumeName}')
    diff -a <(describe_tree "$(source_dir $claim)") <(describe_tree "$target_volumes/$volume") ||
      fail "the copy of $claim differs"
  done
}

# Does what k3s' local-path provisioner does.
provision() { # CLAIM
  local claim name path
  eventually reference get pvc "$1"
  claim=$(reference get pvc "$1" -o json)
  name=pvc-$(jq -r .metadata.uid <<<"$claim")
  path=$STORAGE/${name}_lab_$1
  install -d -m 777 "$VAR_LIB/$path"
  jq --arg name "$name" --arg path "/var/lib/$path" '{apiVersion: "v1", kind: "PersistentVolume",
    metadata: {$name, annotations: {"pv.kubernetes.io/provisioned-by": "rancher.io/local-path"}},
    spec: {storageClassName: "local-path", accessModes: .spec.accessModes, capacity: .spec.resources.requests,
      claimRef: .metadata | {namespace, name, uid}, local: {$path}, nodeAffinity: {required: {nodeSelectorTerms:
        [{matchExpressions: [{key: "kubernetes.io/hostname", operator: "In", values: ["node1"]}]}]}}}}' <<<"$claim" |
    reference create -f -
}

create_files() (
  local long
  long=$(printf 'x%.0s' {1..200})
  cd "$(source_dir files)"
  echo hello >index.html
  install -d -m 700 -o 3000000 -g 10 "private/$long"
  echo secret >"private/$long/two"$'\n'lines
  echo latin >$'caf\xe9'
  echo unicode >$'caf\xc3\xa9'
  install -m 4750 -o 33 -g 33 /dev/null setuid
  ln index.html hard-link
  ln -s /etc/passwd symlink
  mkfifo fifo
  truncate -s 20M sparse
  echo end >>sparse
  # The ID 10 is a newline in the attribute's value.
  setfacl -m u:10:r,d:g:10:rx private
  setfattr -n user.note -v 0x0a000a setuid
)

start_source() {
  local name
  mkdir "$ORACLE"
  ln -s "$programs" "$ORACLE/bin"
  "$CLUSTER" up
  SWITCH_NETNS=$ORACLE_NETNS add_netns "$OTHER_NETNS" $OTHER_IP other
  serve_registry "$dir" "$dir/other-registry.log" "${other_host[@]}"
  serve_registry "$dir" "$dir/registry.log" "${machine[@]}"
  disown -a
  "$here/../../images.sh" "$dir/images"
  push_image "oci:$dir/images/oci:pause" pause "${machine[@]}"
  push_image "oci:$dir/images/oci:busybox" library/busybox:1 "${machine[@]}"
  for name in apps:1 debian:13-slim; do push_image "oci:$image:apps" "library/$name" "${machine[@]}"; done
  mirror_config docker.io >"$dir/registries.yaml"
  "$CLUSTER" node
  # Keeps the node's mount namespace while the source is stopped.
  nsenter --target "$(<"$ORACLE/run/kubelet.pid")" --mount --net sleep infinity &
  machine=(nsenter --target $! --mount --net)
  disown
  mkdir -p "$VAR_LIB"/{rancher/k3s/agent,kubelet/pods}
  echo kubelet >"$VAR_LIB/kubelet/cpu_manager_state"
}

fill_source() {
  eventually reference create namespace lab
  reference apply -f "$here/k3s.yaml"
  eventually reference wait --for=condition=Established crd --all
  "${machine[@]}" helm --kubeconfig "$SOURCE" -n lab install site "$here/chart"
  "${machine[@]}" kubectl --kubeconfig "$SOURCE" apply -f "$here/home-lab.yaml"
  provision files
  provision data-db-0
  create_files
  wait_until_ready reference
  sql reference "create table notes as select id, repeat(md5(id::text), 32) as body
    from generate_series(1, ${ROWS:-1000000}) as id; checkpoint"
  expected_rows=$(rows reference)
  du -sh "$(source_dir data-db-0)" >&2
}

# The node is cordoned, so that the copies can be compared before a pod changes them.
start_target() { # SERVER-FLAG...
  "${target_host[@]}" "$binary" server --node --node-name "$ORACLE_NETNS" --run-dir "$dir/run" \
    --registries "$dir/registries.yaml" "$@" >>"$dir/server.log" 2>&1 &
  target_pid=$!
  eventually target wait --for=condition=Ready --timeout=1s "node/$ORACLE_NETNS"
  target cordon "$ORACLE_NETNS" >/dev/null
}

stop_target() {
  [ -n "$target_pid" ] || return 0
  kill "$target_pid"
  wait "$target_pid" || true
  target_pid=''
  "${target_host[@]}" "$binary" stop --data-dir "$data" >/dev/null
}

# The node's disk is a file system of its own, with 250 MB free until the filler is deleted.
start_other_host() {
  target_host=("${other_host[@]}") data=$dir/other target_volumes=$dir/disk/volumes
  truncate -s 4G "$dir/disk.img"
  mkfs.ext4 -q -m 0 "$dir/disk.img"
  mount --mkdir -o loop "$dir/disk.img" "$dir/disk"
  mountpoint -q "$dir/disk"
  fallocate -l $(($(df --output=avail -B1 "$dir/disk" | tail -n 1) - 250000000)) "$dir/disk/filler"
  start_target --data-dir "$data" --advertise-address $OTHER_IP --default-local-storage-path "$target_volumes" \
    --eviction-hard 'nodefs.available<100Mi'
  sed "s/127.0.0.1/$OTHER_IP/" "$data/kubeconfig.yaml" >"$dir/other.kubeconfig"
}

expect_applications_in_target() {
  expect_same_files
  target uncordon "$ORACLE_NETNS" >/dev/null
  wait_until_ready target
  expect "$expected_rows" rows target
  eventually expect_status 200 site.test /
  eventually expect_status 200 wiki.test /
  expect 403 status_of wiki.test /admin
  expect 'false Delete' target get cronjob/dump sts/db \
    -o 'jsonpath={..suspend} {..persistentVolumeClaimRetentionPolicy.whenScaled}'
  prints 0 'has been upgraded' "${target_host[@]}" helm --kubeconfig "$data/kubeconfig.yaml" -n lab upgrade site \
    "$here/chart" --set replicas=1
}

expect_status() { [ "$(status_of "$2" "$3")" = "$1" ]; } # STATUS HOST PATH

# Starts the source's workloads with the one command.
expect_whole_source() {
  minik8s import --start-source --kubeconfig "$SOURCE" >/dev/null
  eventually reference wait --for=delete --timeout=1s pod -l import.minik8s.io/reader
  eventually expect_rows_in_source
  wait_until_ready reference
  expect 'false Delete' reference get cronjob/dump sts/db \
    -o 'jsonpath={..suspend} {..persistentVolumeClaimRetentionPolicy.whenScaled}'
  expect '' reference get pvc -o 'jsonpath={..deletionTimestamp}'
}

expect_rows_in_source() { [ "$(rows reference)" = "$expected_rows" ]; }
has_files() { compgen -G "$1" >/dev/null; } # PATTERN
lacks_files() { ! has_files "$1"; }
has_printed() { grep -q "$1" "$dir/killed.log"; }
has_reader_pod() { [ -n "$(reference get pod -l import.minik8s.io/reader -o name)" ]; }

kill_import_when() { # CONDITION...
  local pid
  "${machine[@]}" "$binary" "${import_flags[@]}" --yes >"$dir/killed.log" 2>&1 &
  pid=$!
  until "$@" >/dev/null 2>&1; do
    kill -0 $pid 2>/dev/null || fail "the import has ended before $*: $(<"$dir/killed.log")"
    sleep 0.01
  done
  kill -KILL $pid || fail "the import has ended: $(<"$dir/killed.log")"
  wait $pid 2>/dev/null || true
}

plans_and_changes_nothing() {
  prints 1 'This stops 3 workloads in the source, copies the data of 2 claims' minik8s "${import_flags[@]}"
  cat "$dir/output"
  grep -q 'spec.timeZone' "$dir/output" || fail "the plan does not name the time zone"
  prints 1 'name an image that the source can pull' minik8s "${import_flags[@]}" --yes --volumes-image missing:1
  reference label namespace lab pod-security.kubernetes.io/enforce=restricted >/dev/null 2>&1
  prints 1 'level baseline' minik8s "${import_flags[@]}" --yes
  reference label namespace lab --overwrite pod-security.kubernetes.io/enforce=baseline >/dev/null
  expect '2 1' reference get deploy/site sts/db -o 'jsonpath={..spec.replicas}'
}

source_survives_kills_while_it_stops() {
  kill_import_when has_reader_pod
  expect_whole_source
  kill_import_when has_printed '^stopped Deployment'
  expect_whole_source
}

source_survives_a_full_disk() {
  prints 1 'not enough disk space' minik8s "${import_flags[@]}" --yes --volumes-image busybox:1
  cat "$dir/output"
  expect '' target get pvc,sts,deploy -o name
  eventually lacks_files "$target_volumes/.staging-*"
  prints 1 'continue with --volumes' minik8s import --yes "${import_flags[@]:2}"
  expect_whole_source
  rm "$dir/disk/filler"
}

source_survives_kills_in_the_copy() {
  kill_import_when has_files "$target_volumes/.staging-*/*/pg/base/*/*"
  kill_import_when has_files "$target_volumes/pvc-*/pg"
  grep -q 'lab/files: verified the earlier copy' "$dir/killed.log" || fail "$(<"$dir/killed.log")"
  expect '' target get pvc,sts,deploy -o name
  expect_whole_source
}

copies_again_what_has_changed_since() {
  sql reference "insert into notes values (0, 'after the first copy')"
  expected_rows=$(rows reference)
  kill_import_when has_printed 'lab/data-db-0: copied'
  cat "$dir/killed.log"
  grep -q 'lab/data-db-0: copying again' "$dir/killed.log" || fail "the stale copy was kept"
}

continues_after_a_kill_among_the_objects() {
  local before
  before=$(describe_tree "$VAR_LIB/$STORAGE")
  kill_import_when_claims_exist
  prints 0 'Copied by an earlier import' minik8s "${import_flags[@]}" --yes
  prints 0 'Nothing to import' minik8s "${import_flags[@]}"
  [ "$(describe_tree "$VAR_LIB/$STORAGE")" = "$before" ] || fail "the import has changed the source's files"
}

# The objects take less than a second, so the import may have finished.
kill_import_when_claims_exist() {
  local pid
  "${machine[@]}" "$binary" "${import_flags[@]}" --yes >"$dir/killed.log" 2>&1 &
  pid=$!
  target wait --for=create --timeout=${TIMEOUT_SECONDS}s pvc/data-db-0 >/dev/null
  { kill -KILL $pid && wait $pid; } 2>/dev/null || true
}

moves_to_another_host() {
  expect_applications_in_target
  expect_whole_source
  # The import has left no field manager that conflicts with Helm.
  prints 0 'REVISION: 2' "${machine[@]}" helm --kubeconfig "$SOURCE" -n lab upgrade site "$here/chart" --set replicas=1
  prints 0 'Rollback was a success' "${machine[@]}" helm --kubeconfig "$SOURCE" -n lab rollback site 1
  wait_until_ready reference
  stop_target
}

# As `systemctl stop k3s`, which leaves the pods running.
stop_source_service() {
  local name pid
  for name in kubelet containerd scheduler kcm apiserver etcd; do
    pid=$(<"$ORACLE/run/$name.pid")
    cat "/proc/$pid/cmdline" >"$dir/$name.command"
    kill -KILL "$pid"
    eventually test ! -e "/proc/$pid/exe"
  done
}

# As k3s-killall.sh.
kill_source_pods() {
  local cgroups
  pgrep -f "containerd-shim.*$ORACLE/" | xargs kill -KILL
  mapfile -t cgroups <"$ORACLE/run/cgroups"
  find "${cgroups[@]}" -name cgroup.procs -exec cat {} + | sort -u | xargs kill -KILL 2>/dev/null || true
  "${machine[@]}" findmnt -ln -o TARGET | grep -E "^$ORACLE/run/(kubelet|containerd)/|^/run/netns/cni-" | sort -r |
    xargs "${machine[@]}" umount -l
  rm -rf --one-file-system "$ORACLE/run/containerd/state"
  "${machine[@]}" ip link delete cni0
  "${machine[@]}" sh -c 'iptables-save | grep -v -e KUBE- -e CNI- | iptables-restore'
}

start_source_service() {
  local name command
  rm "$ORACLE/run/containerd.sock"
  for name in etcd apiserver kcm scheduler containerd kubelet; do
    mapfile -d '' command <"$dir/$name.command"
    setsid "${machine[@]}" "${command[@]}" >>"$ORACLE/run/$name.log" 2>&1 </dev/null &
    case $name in
      apiserver) eventually reference get --raw /readyz ;;
      containerd) eventually test -S "$ORACLE/run/containerd.sock" ;;
    esac
  done
  disown -a
}

moves_on_one_machine() {
  prints 0 'Saved the source' minik8s import --volumes --kubeconfig "$SOURCE" --save "$dir/saved"
  cat "$dir/output"
  "${machine[@]}" iptables -t nat -N KUBE-SERVICES
  stop_source_service
  minik8s check >"$dir/output" 2>&1 || true
  grep 'k3s has left the interface cni0, iptables rules' "$dir/output" || fail "check names no leftover: $(<"$dir/output")"
  grep '/var/lib/kubelet belongs' "$dir/output" || fail "check does not name /var/lib/kubelet"

  target_host=("${machine[@]}") data=/var/lib/minik8s target_volumes=$VAR_LIB/minik8s/agent/storage
  start_target --advertise-address $SOURCE_IP --cluster-cidr 10.42.0.0/16
  prints 1 k3s-killall.sh minik8s import --volumes --from "$dir/saved" --yes
  kill_source_pods
  eventually minik8s import --volumes --from "$dir/saved" --dry-run
  minik8s check >"$dir/output" 2>&1 || true
  ! grep 'k3s has left' "$dir/output" || fail "check still names leftovers"
  k3s_files=$(describe_tree "$VAR_LIB/rancher" && describe_tree "$VAR_LIB/kubelet")
  prints 0 'Imported' minik8s import --volumes --from "$dir/saved" --yes
  tail -n 4 "$dir/output"
  expect_applications_in_target
}

goes_back() {
  sql target 'delete from notes where id < 10'
  stop_target
  [ "$(describe_tree "$VAR_LIB/rancher" && describe_tree "$VAR_LIB/kubelet")" = "$k3s_files" ] ||
    fail "minik8s has changed the files of k3s"
  start_source_service
  eventually expect_rows_in_source
  wait_until_ready reference
}

tear_down() {
  set +e
  stop_target
  ip netns pids "$OTHER_NETNS" | xargs -r kill -KILL
  ip netns del "$OTHER_NETNS"
  "$CLUSTER" down
  umount "$dir/disk"
  rm -rf --one-file-system "$dir"
} 2>/dev/null

trap tear_down EXIT
start_source
fill_source >/dev/null
start_other_host
for check in plans_and_changes_nothing source_survives_kills_while_it_stops source_survives_a_full_disk \
  source_survives_kills_in_the_copy copies_again_what_has_changed_since continues_after_a_kill_among_the_objects \
  moves_to_another_host moves_on_one_machine goes_back; do
  $check
  echo "ok: $check (at $SECONDS s)"
done
