# source: https://github.com/helm/charts/issues/6228
# cause: The postStart hook preconfigures the server on every start, and fails on data from the first. That it is a
# cause: hook: Inferred.
# step: ready
# step: k delete pod -l app=gocd --wait=false
# check: shows events FailedPostStartHook && ! ready
apiVersion: v1
kind: Namespace
metadata: {name: setup-runs-twice}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: gocd}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 100Mi}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: gocd}
spec:
  selector:
    matchLabels: {app: gocd}
  template:
    metadata:
      labels: {app: gocd}
    spec:
      volumes:
      - name: data
        persistentVolumeClaim: {claimName: gocd}
      terminationGracePeriodSeconds: 2
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 8153}
        volumeMounts:
        - {name: data, mountPath: /godata}
        lifecycle:
          postStart:
            exec:
              command: [sh, -c, mkdir /godata/first-pipeline 2>>/godata/preconfigure.log]
        command: [httpd, -f, -p, '8153', -h, /www]
