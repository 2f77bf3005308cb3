#!/bin/bash
# Runs Debian's programs with pod specs that are modelled on their charts.
#
# usage: run.sh MINIK8S ARCHIVE LOGS
#   ARCHIVE  from image.sh
set -euo pipefail
[ $# = 3 ] || { sed -n '2,5s/^# \?//p' "$0" >&2; exit 2; }
binary=$(realpath "$1") archive=$(realpath "$2") logs=$(realpath -m "$3") here=$(dirname "$(realpath "$0")")
# shellcheck source=../../lib/cluster.sh
. "$here/../../lib/cluster.sh"

doctor() { on server "$binary" doctor "$@"; }
sql() { kubectl exec mariadb-0 -- mariadb -uroot -Ne "$1"; }

succeeds_with() { # POD PATTERN
  prints "$2" kubectl logs "$1" --container main && prints Succeeded field .status.phase pod "$1"
}

check_sandboxes() {
  local pod
  kubectl create --filename "$here/sandboxes.yaml"
  for pod in buildah chromium; do
    expect "the doctor names what stops $pod" prints 'default seccomp profile' doctor pod/$pod
  done
  restart_minik8s node-1 --seccomp-default=false
  kubectl replace --force --filename "$here/sandboxes.yaml"
  expect 'buildah builds an image' succeeds_with buildah BUILT
  expect 'Chromium runs a script in its sandbox' succeeds_with chromium '>42'
}

check_servers() {
  kubectl create --filename "$here/servers.yaml"
  expect 'the JVM sees its limits' succeeds_with jvm 'CPU Count: 1.*Memory Limit: 256'
  expect 'a container reads through the FUSE sidecar' succeeds_with fuse Debian
  expect 'its pod can be deleted' kubectl delete pod fuse --timeout 60s
  expect 'MariaDB takes a row' sql "create table test.t select 'kept'"
  kubectl delete pod mariadb-0
  expect 'its next pod has it' prints '^kept' sql 'select * from test.t'
}

ping_from_client() { # NAMESPACE ADDRESS
  kubectl exec --namespace "$1" client -- busybox ping -c 1 -W 3 "$2"
}

start_vpn() { # NAMESPACE
  kubectl create namespace "$1"
  expect 'the VPN is created' kubectl apply --namespace "$1" --filename "$here/vpn.yaml"
  expect 'its tunnel is up' ping_from_client "$1" 10.8.0.1
  on node-1 ip route replace 10.8.0.0/24 via "$(field .status.podIP --namespace "$1" pod server)"
}

check_vpn() {
  boot external
  on external ip route add 10.8.0.0/24 via "${ADDRESS[node-1]}"
  start_vpn tenant
  expect_now "a tenant's server cannot route" fails ping_from_client tenant "${ADDRESS[external]}"
  start_vpn vpn
  expect 'that of the allowed namespace can' ping_from_client vpn "${ADDRESS[external]}"
  expect 'the doctor names the switch' prints --allowed-pod-sources doctor
}

isolate "$@"
# shellcheck disable=SC2119
prepare_cluster
printf '%s\n' --allowed-unsafe-sysctls=net.ipv4.ip_forward --allowed-pod-sources=vpn=10.8.0.0/24 \
  --image-gc-high-threshold=100 >"$CLUSTER_DIR/agent.flags"
power_on server
power_on node-1
on node-1 "$binary" image import "$archive"
check_servers
check_sandboxes
check_vpn
