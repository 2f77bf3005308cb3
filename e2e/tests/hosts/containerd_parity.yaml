apiVersion: v1
kind: Pod
metadata: {name: exec, labels: {test: exec}, annotations: {k8s.v1.cni.cncf.io/networks: lan}}
spec:
  containers:
  - name: a
    image: busybox
    command: [sh, -c, 'cat /proc/keys; exec sleep 1000']
    securityContext: {privileged: true, runAsUser: 1234}
  - {name: b, image: busybox, command: [sleep, '1000'], securityContext: {privileged: true, runAsUser: 1234}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: users}
data: {passwd: 'root:x:0:0::/from-volume:/bin/sh'}
---
apiVersion: v1
kind: Pod
metadata: {name: hook, labels: {test: script}}
spec:
  restartPolicy: Never
  containers:
  - name: c
    image: busybox
    lifecycle: {postStart: {exec: {command: [sh, -c, '(sleep 3; echo output && touch /tmp/done) &']}}}
    command: [sh, -exc]
    args:
    - |
      until test -e /tmp/done; do sleep 1; done
---
apiVersion: v1
kind: Pod
metadata: {name: reopened-terminal, labels: {test: script}}
spec:
  restartPolicy: Never
  containers:
  - name: c
    image: busybox
    tty: true
    command: [sh, -exc]
    args:
    - |
      test $(stat -c %g /dev/console) = 5
      exec </dev/null >/dev/null 2>&1
      sleep 1
      seq 50000 >/dev/console
---
apiVersion: v1
kind: Pod
metadata: {name: host-dev, labels: {test: script}}
spec:
  restartPolicy: Never
  volumes: [{name: dev, hostPath: {path: /dev}}]
  containers:
  - name: c
    image: busybox
    tty: true
    terminationMessagePath: /tmp/message
    securityContext: {privileged: true}
    volumeMounts: [{name: dev, mountPath: /dev}]
    command: [sh, -exc]
    args:
    - |
      tty
      : </dev/tty
      df -k /dev/shm | grep -w 65536
---
apiVersion: v1
kind: Pod
metadata: {name: monitor, labels: {test: script}}
spec:
  restartPolicy: Never
  volumes: [{name: sys, hostPath: {path: /sys}}, {name: proc, hostPath: {path: /proc}}]
  containers:
  - name: c
    image: busybox
    volumeMounts: [{name: sys, mountPath: /sys, readOnly: true}, {name: proc, mountPath: /proc}]
    command: [sh, -exc]
    args:
    - |
      ls -d /sys/fs/cgroup/minik8s || ls -d /sys/fs/cgroup/*/minik8s
      grep ' /sys/fs/cgroup[^ ]* rw' /proc/self/mountinfo && exit 1
      grep -qs minik8s-shim /proc/*/comm
---
apiVersion: v1
kind: Pod
metadata: {name: cgroups, labels: {test: script}}
spec:
  hostNetwork: true
  restartPolicy: Never
  containers:
  - name: c
    image: busybox
    securityContext: {privileged: true}
    command: [sh, -exc]
    args:
    - |
      test $(cat /etc/hostname) = $(hostname)
      ! grep -v 'kubepods.*/pod' /proc/self/cgroup
---
apiVersion: v1
kind: Pod
metadata: {name: plain, labels: {test: script}}
spec:
  restartPolicy: Never
  securityContext:
    sysctls: [{name: net.ipv4.conf.eth0.arp_ignore, value: "1"}, {name: net.ipv4.tcp_notsent_lowat, value: "1000"}]
  volumes:
  - {name: users, configMap: {name: users}}
  - {name: memory, emptyDir: {medium: Memory}}
  - {name: image, image: {reference: busybox}}
  containers:
  - name: c
    image: busybox
    volumeMounts:
    - {name: users, mountPath: /etc/passwd, subPath: passwd}
    - {name: memory, mountPath: /memory}
    - {name: image, mountPath: /image}
    command: [sh, -exc]
    args:
    - |
      mknod /null c 1 3
      echo >/null
      echo >&0
      /image/bin/true
      test $HOME = /from-volume
      grep ' /memory ' /proc/mounts | grep -v nosuid
      grep 'Seccomp:.0' /proc/self/status
      grep -x 1 /proc/sys/net/ipv4/conf/eth0/arp_ignore
