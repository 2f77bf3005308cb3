#!/bin/bash
# Runs Kubernetes in a network namespace, as the reference for comparisons. `make reference` builds its programs.
#
# usage: cluster.sh up               starts etcd, kube-apiserver, kube-controller-manager and kube-scheduler
#        cluster.sh node [REGISTRY]  adds a node; needs Debian's containerd, runc, containernetworking-plugins and iptables.
#                                    REGISTRY (default 127.0.0.1:5000, plain HTTP) mirrors docker.io and has pause:latest
#        cluster.sh proxy            adds kube-proxy in nftables mode, with metrics at 127.0.0.1:10249
#        cluster.sh in COMMAND...    runs a command in the namespace, with KUBECONFIG set
#        cluster.sh usage            prints each process's resident memory and CPU time
#        cluster.sh down             stops and removes the cluster
#
# ORACLE (default target/e2e/reference) holds the programs in bin/, and the state, logs and pid files in run/.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
. "$here/../lib/daemon.sh"
. "$here/../lib/network.sh"
. "$here/../lib/pki.sh"

home=${ORACLE:-$(realpath -m "$here/../../target/e2e/reference")}
bin=$home/bin run=$home/run pki=$home/run/pki

# The scripts in ../bench and ../differential enter the namespace by its default name.
readonly NETNS=${ORACLE_NETNS:-oracle}
readonly NODE_IP=${ORACLE_NODE_IP:-10.99.0.1}
SWITCH_NETNS=$NETNS
START_POLL_SECONDS=0.05
# `ip netns exec` would hide the cgroup mounts.
ENTER=(nsenter "--net=/var/run/netns/$NETNS")
# The kubelet sets these for the whole machine, which would then reboot after a kernel oops.
readonly KUBELET_SYSCTLS=(vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops}
  kernel/keys/root_max{keys,bytes})
# The kernel releases a cgroup shortly after its last process has exited. Attempts are 0.1 s apart.
readonly CGROUP_REMOVAL_ATTEMPTS=100

kubectl() { "${ENTER[@]}" "$bin/kubectl" --kubeconfig "$run/admin.kubeconfig" "$@"; }
seconds_since() { awk -v start="$1" -v now="$EPOCHREALTIME" 'BEGIN { printf "%.2f s", now - start }'; }

require() { # PROGRAM...
  local program
  for program; do
    [ -x "$bin/$program" ] || { echo "$bin/$program is missing: run 'make reference'" >&2; exit 1; }
  done
}

start() { # NAME COMMAND...
  setsid "${ENTER[@]}" "${@:2}" >"$run/$1.log" 2>&1 </dev/null &
  echo $! >"$run/$1.pid"
}

wait_for() { # NAME CONDITION...
  wait_for_daemon "$run/$1.log" "${@:2}"
}

# Issues a certificate, and writes a kubeconfig that uses it.
issue() { # NAME SUBJECT [ALTERNATIVE NAMES]
  issue_certificate "$pki" "$@"
  certificate_kubeconfig "$pki" "$1" https://127.0.0.1:6443 >"$run/$1.kubeconfig"
}

create_network() {
  ip netns add "$NETNS"
  create_switch "$NODE_IP"
  switch_ip route add default via "${NODE_IP%.*}.254"
}

create_pki() {
  issue apiserver /CN=kube-apiserver \
    IP:127.0.0.1,IP:10.96.0.1,DNS:localhost,DNS:kubernetes,DNS:kubernetes.default,DNS:kubernetes.default.svc
  issue admin /O=system:masters/CN=admin
  issue kcm /CN=system:kube-controller-manager
  issue scheduler /CN=system:kube-scheduler
  issue node1 /O=system:nodes/CN=system:node:node1 DNS:node1,IP:"$NODE_IP"
  openssl genrsa -out "$pki/sa.key" 2048 2>/dev/null
}

# Client rate limits are raised throughout, so that benchmarks measure the components and not their throttling.
up() {
  local started
  require etcd kube-apiserver kube-controller-manager kube-scheduler kubectl
  down
  # First, because it fails if another checkout has the namespace, which `down` must then leave alone.
  create_network
  create_pki
  started=$EPOCHREALTIME
  start etcd "$bin/etcd" --data-dir "$run/etcd" --log-level error \
    --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 \
    --listen-peer-urls http://127.0.0.1:2380 --initial-advertise-peer-urls http://127.0.0.1:2380 \
    --initial-cluster default=http://127.0.0.1:2380
  start apiserver "$bin/kube-apiserver" --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 \
    --advertise-address "$NODE_IP" --allow-privileged --service-cluster-ip-range 10.96.0.0/16 --endpoint-reconciler-type none \
    --authorization-mode Node,RBAC --enable-admission-plugins NodeRestriction \
    --client-ca-file "$pki/ca.crt" --tls-cert-file "$pki/apiserver.crt" --tls-private-key-file "$pki/apiserver.key" \
    --service-account-key-file "$pki/sa.key" --service-account-signing-key-file "$pki/sa.key" \
    --service-account-issuer https://kubernetes.default.svc \
    --kubelet-client-certificate "$pki/admin.crt" --kubelet-client-key "$pki/admin.key" \
    --kubelet-preferred-address-types InternalIP
  wait_for apiserver kubectl get --raw /readyz
  echo "/readyz ok after $(seconds_since "$started")"

  start kcm "$bin/kube-controller-manager" --kubeconfig "$run/kcm.kubeconfig" \
    --authentication-kubeconfig "$run/kcm.kubeconfig" --authorization-kubeconfig "$run/kcm.kubeconfig" \
    --service-account-private-key-file "$pki/sa.key" --root-ca-file "$pki/ca.crt" --use-service-account-credentials \
    --cluster-signing-cert-file "$pki/ca.crt" --cluster-signing-key-file "$pki/ca.key" \
    --leader-elect=false --bind-address 127.0.0.1 --kube-api-qps 2000 --kube-api-burst 4000
  cat >"$run/scheduler.yaml" <<YAML
apiVersion: kubescheduler.config.k8s.io/v1
kind: KubeSchedulerConfiguration
clientConnection: {kubeconfig: $run/scheduler.kubeconfig, qps: 5000, burst: 5000}
leaderElection: {leaderElect: false}
YAML
  start scheduler "$bin/kube-scheduler" --config "$run/scheduler.yaml" --bind-address 127.0.0.1
  echo "kubeconfig: $run/admin.kubeconfig (try: $0 in kubectl get namespaces)"
}

# The pods are in the cgroup /NETNS/kubepods, apart from those of any other kubelet.
create_cgroups() {
  local hierarchy
  if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    sed -E 's/\w+/+&/g' /sys/fs/cgroup/cgroup.controllers >/sys/fs/cgroup/cgroup.subtree_control
  fi
  findmnt -ln --types cgroup,cgroup2 --output TARGET | grep ^/sys/fs/cgroup | while read -r hierarchy; do
    mkdir -p "$hierarchy/$NETNS"
    echo "$hierarchy/$NETNS"
  done >"$run/cgroups"
}

# Also kills the pods, which are not in the cluster's network namespace.
remove_cgroups() {
  local attempt roots cgroups
  [ -s "$run/cgroups" ] || return 0
  mapfile -t roots <"$run/cgroups"
  for ((attempt = 0; attempt < CGROUP_REMOVAL_ATTEMPTS; attempt++)); do
    mapfile -t cgroups < <(find "${roots[@]}" -depth -type d)
    [ ${#cgroups[@]} -gt 0 ] || break
    cat "${cgroups[@]/%//cgroup.procs}" | sort -u | xargs -r kill -KILL || true
    rmdir "${cgroups[@]}" || sleep 0.1
  done 2>/dev/null
}

# Replaces the fixed paths that the kubelet and containerd write to.
mask_host_paths() {
  local path
  [ ! /proc/$$/ns/mnt -ef /proc/$PPID/ns/mnt ] ||
    { echo "the node needs a new mount namespace: run '$0 node'" >&2; exit 2; }
  for path in /run/containerd /run/netns; do mount --mkdir -t tmpfs tmpfs $path; done
  for path in /var/lib /var/log; do
    [[ $home != $path/* ]] || { echo "the node hides $path: set ORACLE to a directory outside it" >&2; exit 1; }
    mkdir -p "$run/host$path"
    mount --bind "$run/host$path" $path
  done
  for path in "${KUBELET_SYSCTLS[@]/#//proc/sys/}"; do
    install -D -m 644 "$path" "$run/host$path"
    mount --bind "$run/host$path" "$path"
  done
  mount --make-rshared /
}

node() { # [REGISTRY]
  local registry=${1:-127.0.0.1:5000} started
  require kubelet
  mask_host_paths
  create_cgroups
  mkdir -p "$run/cni"
  cat >"$run/cni/10-bridge.conflist" <<JSON
{"cniVersion": "0.4.0", "name": "b", "plugins": [
  {"type": "bridge", "bridge": "cni0", "isGateway": true, "ipMasq": true, "hairpinMode": true,
   "ipam": {"type": "host-local", "dataDir": "$run/ipam", "ranges": [[{"subnet": "10.244.0.0/22"}]], "routes": [{"dst": "0.0.0.0/0"}]}},
  {"type": "portmap", "capabilities": {"portMappings": true}}]}
JSON
  # Lowering the score needs CAP_SYS_RESOURCE.
  local restrict_oom_score=true
  if (echo -1 >/proc/self/oom_score_adj) 2>/dev/null; then restrict_oom_score=false; fi
  cat >"$run/containerd.toml" <<TOML
version = 2
root = "$run/containerd/root"
state = "$run/containerd/state"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[grpc]
  address = "$run/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
  restrict_oom_score_adj = $restrict_oom_score
  sandbox_image = "$registry/pause:latest"
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "/usr/lib/cni"
    conf_dir = "$run/cni"
  [plugins."io.containerd.grpc.v1.cri".registry.mirrors."docker.io"]
    endpoint = ["http://$registry"]
  [plugins."io.containerd.grpc.v1.cri".registry.mirrors."$registry"]
    endpoint = ["http://$registry"]
TOML
  cat >"$run/kubelet.yaml" <<YAML
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: false}, webhook: {enabled: true}, x509: {clientCAFile: $pki/ca.crt}}
authorization: {mode: Webhook}
cgroupDriver: cgroupfs
cgroupRoot: /$NETNS
failCgroupV1: false
failSwapOn: false
containerRuntimeEndpoint: unix://$run/containerd.sock
# The defaults are percentages, which a large disk can fall below with plenty of room left.
evictionHard: {memory.available: 100Mi, nodefs.available: 1Gi, imagefs.available: 1Gi}
imageGCHighThresholdPercent: 100
registryPullQPS: 0
maxPods: 500
serializeImagePulls: false
kubeAPIQPS: 500
kubeAPIBurst: 1000
${ORACLE_KUBELET_CONFIG:-}
YAML
  start containerd containerd -c "$run/containerd.toml"
  wait_for containerd test -S "$run/containerd.sock"
  started=$EPOCHREALTIME
  start kubelet "$bin/kubelet" --config "$run/kubelet.yaml" --kubeconfig "$run/node1.kubeconfig" --hostname-override node1 \
    --node-ip "$NODE_IP" --root-dir "$run/kubelet" --cert-dir "$run/kubelet/pki"
  wait_for kubelet kubectl wait --for=condition=Ready node/node1
  echo "node Ready after $(seconds_since "$started")"
}

proxy() {
  require kube-proxy
  cat >"$run/proxy.yaml" <<YAML
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: nftables
clientConnection: {kubeconfig: $run/admin.kubeconfig}
hostnameOverride: node1
clusterCIDR: 10.244.0.0/16
healthzBindAddress: 127.0.0.1:10256
metricsBindAddress: 127.0.0.1:10249
conntrack: {maxPerCore: 0, min: 0}
YAML
  kubectl get node node1 >/dev/null 2>&1 || kubectl create -f - <<<'{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "node1"}}'
  start proxy "$bin/kube-proxy" --config "$run/proxy.yaml"
}

usage() {
  local file process
  for file in "$run"/*.pid; do
    process=/proc/$(<"$file")
    [ -d "$process" ] || continue
    printf '%-11s %7.1f MB %7.2f s\n' "$(basename "$file" .pid)" \
      "$(awk '/^VmRSS/ { print $2 / 1024 }' "$process/status")" "$(awk '{ print ($14 + $15) / 100 }' "$process/stat")"
  done
}

down() {
  local signal
  [ -d "$run" ] || return 0
  # By namespace, not by pid file: a file that survived a reboot names an unrelated process.
  if [ -e /var/run/netns/"$NETNS" ]; then
    for signal in TERM KILL; do
      ip netns pids "$NETNS" | xargs -r kill -$signal 2>/dev/null || true
      sleep 0.5
    done
    ip netns del "$NETNS"
  fi
  remove_cgroups
  rm -rf --one-file-system "$run"
}

case ${1:-} in
  up) up ;;
  node) "${ENTER[@]}" unshare --mount "$0" node-unshared "${@:2}" ;;
  node-unshared)
    # Already in the network namespace, whose name the node's own /run/netns hides.
    ENTER=()
    node "${@:2}"
    ;;
  proxy) proxy ;;
  usage) usage ;;
  down) down ;;
  in) KUBECONFIG=$run/admin.kubeconfig PATH=$bin:$PATH "${ENTER[@]}" "${@:2}" ;;
  *) sed -n '2,12s/^# \?//p' "$0" >&2; exit 2 ;;
esac
