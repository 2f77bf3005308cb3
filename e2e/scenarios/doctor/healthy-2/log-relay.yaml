# healthy: A log collector prints other hosts' errors.
# check: ready && logged collector refused
apiVersion: v1
kind: Namespace
metadata: {name: log-relay}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: spool}
data:
  remote.log: |
    store-17 pos: dial tcp 127.0.0.1:5432: connect: connection refused
    store-04 pos: open /data/receipts: permission denied
---
apiVersion: apps/v1
kind: Deployment
# A known false alarm.
metadata: {name: collector, annotations: {minik8s.io/doctor-mute: repeated-error}}
spec:
  selector:
    matchLabels: {app: collector}
  template:
    metadata:
      labels: {app: collector}
    spec:
      volumes:
      - name: config
        configMap: {name: spool}
      containers:
      - name: app
        image: busybox:1
        volumeMounts:
        - {name: config, mountPath: /spool}
        command:
        - sh
        - -c
        - |
          while cat /spool/remote.log; do sleep 20; done
