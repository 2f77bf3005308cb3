# source: https://github.com/paunin/PostDock/issues/142
# cause: No container mounts the StatefulSet's claim, so each new pod starts without the data.
# step: k exec db-0 -- touch /var/lib/db/row
# step: k delete pod db-0
# check: k exec db-0 -- test ! -e /var/lib/db/row
# expect: No container mounts
apiVersion: v1
kind: Namespace
metadata: {name: claim-not-mounted}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {selector: {app: db}, ports: [{port: 5432, targetPort: 5432}], clusterIP: None}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          mkdir -p /var/lib/db
          exec httpd -f -p 5432 -h /www
        ports: [{containerPort: 5432}]
