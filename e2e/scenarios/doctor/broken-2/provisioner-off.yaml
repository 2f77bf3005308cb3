# source: https://github.com/verdaccio/charts/issues/106
# cause: The storage add-on was never enabled, so no provisioner serves the claim. Adapted: the claim names the
# cause: add-on's class, because this cluster has a default one.
# check: shows pvc 'phase: Pending' && shows pods Unschedulable
# expect: StorageClass .* does not exist
apiVersion: v1
kind: Namespace
metadata: {name: provisioner-off}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: verdaccio}
spec:
  storageClassName: microk8s-hostpath
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 100Mi}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: verdaccio}
spec:
  selector:
    matchLabels: {app: verdaccio}
  template:
    metadata:
      labels: {app: verdaccio}
    spec:
      volumes:
      - name: data
        persistentVolumeClaim: {claimName: verdaccio}
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 4873}
        volumeMounts:
        - {name: data, mountPath: /verdaccio/storage}
        command: [httpd, -f, -p, '4873', -h, /www]
---
apiVersion: v1
kind: Service
metadata: {name: verdaccio}
spec:
  selector: {app: verdaccio}
  ports:
  - {port: 4873, targetPort: 4873}
