# source: https://github.com/GoogleCloudPlatform/click-to-deploy/issues/265
# cause: The memory limit is lower than what the server needs.
# check: shows pods OOMKilled
# expect: memory limit of 24Mi
apiVersion: v1
kind: Namespace
metadata: {name: low-memory-limit}
---
apiVersion: v1
kind: Service
metadata: {name: prometheus}
spec:
  clusterIP: None
  selector: {app: prometheus}
  ports:
  - {port: 9090, targetPort: 9090}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: prometheus}
spec:
  serviceName: prometheus
  selector:
    matchLabels: {app: prometheus}
  template:
    metadata:
      labels: {app: prometheus}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 9090}
        resources:
          limits: {memory: 24Mi}
        command:
        - sh
        - -c
        - |
          echo 'level=info msg="Starting TSDB ..."'
          dd if=/dev/zero of=/dev/null bs=64M count=1 || exit
          exec httpd -f -p 9090 -h /www
