# shellcheck shell=bash
# RuntimeClasses whose handlers are Debian's crun and runc, the nvidia handler, and huge pages.

# Wraps a runtime to record its calls, which shows that the built-in runtime did not run the pod.
wrap_runtime() { # NAME
  printf '#!/bin/sh\necho "$@" >>/tmp/%s.calls\nexec %s "$@"\n' "$1" "$(command -v "$1")" >"/tmp/$1"
  install "/tmp/$1" /usr/local/sbin/
}

run_with_handler() { # NAME
  expect "RuntimeClass $1 is created" create /apis/node.k8s.io/v1/runtimeclasses \
    <<<"{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: $1}, handler: $1}"
  expect "pod $1 is created" create "$PODS" < <(sed "s/HANDLER/$1/" manifests/runtime-class.yaml)
  must "pod $1 is ready" is_ready "$1"
}

check_handler() { # NAME
  run_with_handler "$1"
  expect "$1 created its container" grep -w create "/tmp/$1.calls"
  eventually 'it logs the default AppArmor profile' prints '^minik8s-default \(enforce\)$' logs "$1"
  expect 'exec is confined and limited' prints '^minik8s-default \(enforce\).67108864$' \
    kubectl exec "$1" -- cat /proc/self/attr/current /sys/fs/cgroup/memory.max
  kubectl exec "$1" -- touch /tmp/allocate
  eventually 'it is killed at its memory limit' prints OOMKilled container_states "$1"
  eventually 'it is deleted' delete_pod "$1"
}

wrap_runtime crun
wrap_runtime runc
sysctl --quiet vm.nr_hugepages=8
# Without the flag, the handler runc is the built-in runtime.
start_minik8s --runtime-handler runc=/usr/local/sbin/runc

expect 'the node has huge pages' prints '^16Mi$' get /api/v1/nodes/vm '.status.allocatable["hugepages-2Mi"]'
run_pod huge-pages &&
  eventually 'a pod gets huge pages up to its limit' prints '^4194304.allocated.refused$' logs huge-pages
eventually 'it is deleted' delete_pod huge-pages
eventually 'its pages are free again' grep -E '^HugePages_Free: +8$' /proc/meminfo

check_handler crun
check_handler runc

# /dev/kmsg stands in for a GPU: no container can open it by default.
mkdir -p /etc/cdi
cat >/etc/cdi/nvidia.yaml <<YAML
cdiVersion: 0.6.0
kind: nvidia.com/gpu
devices: [{name: all, containerEdits: {deviceNodes: [{path: /dev/nvidia0, hostPath: /dev/kmsg}]}}]
YAML
run_with_handler nvidia
expect 'it can open its CDI device' kubectl exec nvidia -- sh -c 'test -c /dev/nvidia0 && : >/dev/nvidia0'
