# shellcheck shell=bash
# The systemd unit on cgroup v2 with AppArmor.

# Prints the limits and weights of the ceiling, the QoS classes, and the pod `guaranteed` and its container.
cgroup_settings() {
  grep -s . \
    /sys/fs/cgroup/minik8s/vm-kubepods-????????/{.,burstable,besteffort,pod*,pod*/*}/{cpu.weight,cpu.max,memory.max}
}

check_pod_is_unchanged() { # EVENT
  expect "limits and weights hold through $1" diff /tmp/settings <(cgroup_settings)
  expect "the container keeps running through $1" diff /tmp/states <(container_states guaranteed)
  expect "exec is confined and limited after $1" prints '^minik8s-default \(enforce\).33554432.50000 100000$' \
    kubectl exec guaranteed -- cat /proc/self/attr/current /sys/fs/cgroup/{memory.max,cpu.max}
}

# Once a pod has mounted /var/lib/kubelet, each volume of the pods that ran before it has one more mount there.
# That directory and its `pods` have one each.
mounts_are_as_before() {
  local old_pods
  old_pods=$(grep -oE '/pods/[0-9a-f-]+/' /tmp/mounts | sort -u | paste -sd '|')
  awk -v shown="/agent/kubelet(($old_pods)volumes/|/pods$|$)" '$2 !~ shown || seen[$2]++' /proc/self/mounts | diff /tmp/mounts -
}

metric_exceeds() { # SERIES-REGEX VALUE
  request /api/v1/nodes/vm/proxy/metrics/cadvisor |
    awk -v series="^$1" -v value="$2" '$1 ~ series { print; if ($2 > value) found = 1 } END { exit !found }'
}

check_disk_io_and_pressure() {
  local disk='pod="disk-io",device="/dev/vda"' resource
  run_pod disk-io
  must 'the pod has used the disk' prints finished logs disk-io
  eventually 'bytes read are counted' metric_exceeds "container_fs_reads_bytes_total.*$disk" 4000000
  expect 'bytes written are counted' metric_exceeds "container_fs_writes_bytes_total.*$disk" 8000000
  expect 'reads are counted' metric_exceeds "container_fs_reads_total.*$disk" 3
  expect 'writes are counted' metric_exceeds "container_fs_writes_total.*$disk" 7
  for resource in cpu io; do
    expect "the container has $resource pressure" \
      metric_exceeds "container_pressure_${resource}_waiting_seconds_total.*pod=\"disk-io\"" 0
  done
  expect 'the summary has PSI of the node, the pod and the container' prints '^true.true.true$' \
    get /api/v1/nodes/vm/proxy/stats/summary '.node, (.pods[] | select(.podRef.name == "disk-io") | ., .containers[])
      | .cpu.psi.some.total > 0 and .io.psi.some.total > 0 and .memory.psi.some.total >= 0'
}

start_minik8s
run_pod guaranteed
run_pod burstable
expect 'a container has the default AppArmor profile' prints '^minik8s-default \(enforce\)' logs guaranteed
cgroup_settings | tee /tmp/settings
container_states guaranteed >/tmp/states

deploy_web_app
expect 'BestEffort pods have the minimum weight' prints 'besteffort/cpu.weight:1\b' cgroup_settings
expect 'Burstable pods have the weight of their requests' prints 'burstable/cpu.weight:10\b' cgroup_settings
cgroup_settings >/tmp/settings
expect 'systemd reloads' systemctl daemon-reload
check_pod_is_unchanged daemon-reload
must 'minik8s restarts' timeout "$TIMEOUT_SECONDS" systemctl restart minik8s
check_web_app
check_pod_is_unchanged 'a restart'
eventually 'the client is deleted' delete_pod client

expect 'a profile loads' apparmor_parser --replace --skip-cache <<<'profile e2e-deny-write flags=(attach_disconnected) {
  file, signal, deny /tmp/denied w,
}'
run_pod localhost-profile &&
  eventually 'a Localhost profile is enforced' \
    prints '^e2e-deny-write \(enforce\).touch: /tmp/denied: Permission denied$' logs localhost-profile

modprobe tun
if run_pod tun; then
  eventually '/dev/net/tun opens after mknod' prints '^opens$' logs tun
  eventually '/dev/net/tun opens as a hostPath' prints '^opens$' logs tun mounted
fi

cat /proc/self/mounts >/tmp/mounts
for start in {1..6}; do
  run_pod storage-driver || break
  must "start $start: the driver's mount reaches the host" mountpoint /var/lib/kubelet/plugins/e2e
  expect 'the mount is there once' prints '^1$' grep -c ^e2e-volume /proc/self/mounts
  umount /var/lib/kubelet/plugins/e2e
  must 'the driver is deleted' delete_pod storage-driver
done
eventually "the host's mount table is as before" mounts_are_as_before

check_disk_io_and_pressure
