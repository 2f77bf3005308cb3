# healthy: A partition deliberately keeps one of two members at the old revision.
# step: k get pod cache-1 && ready
# step: k set env sts/cache POLICY=lfu
# check: ready && shows pod/cache-1 lfu
apiVersion: v1
kind: Namespace
metadata: {name: held-partition}
---
apiVersion: v1
kind: Service
metadata: {name: cache}
spec:
  clusterIP: None
  selector: {app: cache}
  ports:
  - {port: 6379, targetPort: 6379}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: cache}
spec:
  serviceName: cache
  replicas: 2
  updateStrategy:
    rollingUpdate: {partition: 1}
  selector:
    matchLabels: {app: cache}
  template:
    metadata:
      labels: {app: cache}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 6379}
        command: [httpd, -f, -p, '6379', -h, /www]
