apiVersion: v1
kind: PersistentVolume
metadata: {name: share}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteMany]
  storageClassName: ""
  mountOptions: [nfsvers=4.1, noatime]
  nfs: {server: 10.0.2.2, path: /share}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: share}
spec:
  accessModes: [ReadWriteMany]
  storageClassName: ""
  volumeName: share
  resources: {requests: {storage: 1Gi}}
---
apiVersion: v1
kind: Pod
metadata: {name: reader}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: reader
    image: busybox
    imagePullPolicy: Never
    command: [sh, -c, "echo $(cat /a/a /b/a); echo from-pod >/a/b; grep nfs4 /proc/mounts; touch /tmp/done; sleep 1000"]
    readinessProbe: {exec: {command: [test, -e, /tmp/done]}, periodSeconds: 1}
    volumeMounts:
    - {name: a, mountPath: /a}
    - {name: b, mountPath: /b}
  volumes:
  - name: a
    nfs: {server: 10.0.2.2, path: /share}
  - name: b
    persistentVolumeClaim: {claimName: share, readOnly: true}
