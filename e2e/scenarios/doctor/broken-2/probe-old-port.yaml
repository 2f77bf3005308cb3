# source: https://github.com/apache/apisix-helm-chart/issues/741
# cause: The port was changed to 8000, but the readiness probe still connects to 9080.
# check: shows events 'probe failed' && ! ready
# expect: listens on 8000
apiVersion: v1
kind: Namespace
metadata: {name: probe-old-port}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: apisix}
spec:
  selector:
    matchLabels: {app: apisix}
  template:
    metadata:
      labels: {app: apisix}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 8000}
        readinessProbe:
          tcpSocket: {port: 9080}
        command: [httpd, -f, -p, '8000', -h, /www]
---
apiVersion: v1
kind: Service
metadata: {name: apisix}
spec:
  selector: {app: apisix}
  ports:
  - {port: 80, targetPort: 8000}
