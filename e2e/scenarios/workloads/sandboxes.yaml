# Programs that create user namespaces, without a seccomp profile, as their charts have them.
apiVersion: v1
kind: Pod
metadata: {name: buildah}
spec:
  restartPolicy: Never
  volumes: [{name: storage, emptyDir: {}}]
  containers:
  - name: main
    image: debian:test
    workingDir: /context
    volumeMounts: [{name: storage, mountPath: /var/lib/containers}]
    command:
    - sh
    - -ec
    - |
      cp /bin/busybox .
      printf 'FROM scratch\nCOPY busybox /bin/sh\nRUN echo built | tr a-z A-Z\n' >Dockerfile
      buildah --storage-driver vfs bud --isolation chroot --tag built .
---
apiVersion: v1
kind: Pod
metadata: {name: chromium}
spec:
  restartPolicy: Never
  securityContext: {runAsUser: 1000}
  volumes: [{name: shm, emptyDir: {medium: Memory}}]
  containers:
  - name: main
    image: debian:test
    env: [{name: HOME, value: /tmp}]
    volumeMounts: [{name: shm, mountPath: /dev/shm}]
    command: [chromium, --headless, --disable-gpu, --dump-dom, 'data:text/html,<script>document.write(6 * 7)</script>']
