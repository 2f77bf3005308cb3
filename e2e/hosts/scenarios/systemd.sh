# shellcheck shell=bash
# The systemd unit on cgroup v2 with AppArmor.

# Prints the limits and weights of the ceiling, the QoS classes, and the pod `guaranteed` and its container.
cgroup_settings() {
  grep . /sys/fs/cgroup/minik8s/vm-????????/{.,burstable,besteffort,pod*,pod*/*}/{cpu.weight,cpu.max,memory.max} 2>/dev/null
}

check_pod_is_unchanged() { # EVENT
  expect "limits and weights hold through $1" diff /tmp/settings <(cgroup_settings)
  expect "the container keeps running through $1" diff /tmp/states <(container_states guaranteed)
  expect "exec is confined and limited after $1" prints '^minik8s-default \(enforce\).33554432.50000 100000$' \
    kubectl exec guaranteed -- cat /proc/self/attr/current /sys/fs/cgroup/{memory.max,cpu.max}
}

mounts_are_as_before() {
  diff /tmp/mounts /proc/self/mounts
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
