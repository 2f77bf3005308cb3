# As the mode `dind` of the chart gha-runner-scale-set has it: a sidecar, and no volume at /var/lib/docker.
apiVersion: v1
kind: Pod
metadata: {name: dind}
spec:
  restartPolicy: Never
  volumes: [{name: socket, emptyDir: {}}]
  initContainers:
  - name: dind
    image: debian:test
    restartPolicy: Always
    command: [dockerd, --host=unix:///var/run/docker.sock, --storage-driver=overlay2]
    securityContext: {privileged: true}
    startupProbe: {exec: {command: [docker, info]}, periodSeconds: 10, timeoutSeconds: 60, failureThreshold: 30}
    volumeMounts: &socket [{name: socket, mountPath: /var/run}]
  containers:
  - name: main
    image: debian:test
    workingDir: /context
    volumeMounts: *socket
    command:
    - sh
    - -ec
    - |
      cp /bin/busybox .
      printf 'FROM scratch\nCOPY busybox /bin/sh\nRUN echo built >/file\n' >Dockerfile
      docker build --tag built .
      docker run built sh -c 'read text </file; echo "ran what it $text"'
---
apiVersion: v1
kind: Pod
metadata: {name: systemd}
spec:
  os: {name: linux}
  volumes: [{name: run, emptyDir: {medium: Memory}}]
  containers:
  - name: main
    image: debian:test
    command: [/lib/systemd/systemd, --unit=basic.target]
    env: [{name: container, value: docker}]
    tty: true
    securityContext: {privileged: true}
    lifecycle: {stopSignal: SIGRTMIN+3}
    readinessProbe: {exec: {command: [systemctl, is-active, basic.target]}, timeoutSeconds: 60}
    volumeMounts: [{name: run, mountPath: /run}]
---
# The steps of BuildKit's entrypoint.
apiVersion: v1
kind: Pod
metadata: {name: nested}
spec:
  containers:
  - name: main
    image: debian:test
    securityContext: {privileged: true}
    readinessProbe: {exec: {command: [grep, /init, /proc/self/cgroup]}, timeoutSeconds: 60}
    command: [unshare, --cgroup, --mount, sh, -ec]
    args:
    - |
      umount /sys/fs/cgroup
      mount -t cgroup2 none /sys/fs/cgroup
      mkdir /sys/fs/cgroup/init
      echo 1 >/sys/fs/cgroup/init/cgroup.procs
      until echo +memory >/sys/fs/cgroup/cgroup.subtree_control; do sleep 1; done
      exec sleep infinity
