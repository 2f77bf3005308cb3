# Writes 8 MiB and reads 4 MiB, bypassing the page cache. The CPU limit causes CPU pressure.
apiVersion: v1
kind: Pod
metadata: {name: disk-io}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: busybox
    imagePullPolicy: Never
    command:
    - sh
    - -ec
    - |
      dd if=/dev/zero of=/data/file bs=1M count=8 oflag=direct conv=fsync
      dd if=/data/file of=/dev/null bs=1M count=4 iflag=direct
      echo finished
      exec sleep 86400
    resources: {limits: {cpu: 200m}}
    volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, emptyDir: {}}]
