apiVersion: v1
kind: Pod
metadata: {name: full}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: fill
    image: busybox
    command: [sh, -c, "dd if=/dev/zero of=/data/file bs=1M count=4; sleep 3600"]
    volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: full}}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: full}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 4Mi}}}
