# healthy: DB_HOST is localhost, where a native sidecar listens. A Service has the same port.
# check: ready && logged api hello
apiVersion: v1
kind: Namespace
metadata: {name: local-pooler}
---
apiVersion: v1
kind: Service
metadata: {name: warehouse}
spec: {selector: {app: warehouse}, ports: [{port: 5432, targetPort: 5432}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: warehouse}
spec:
  selector: {matchLabels: {app: warehouse}}
  template:
    metadata: {labels: {app: warehouse}}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports: [{containerPort: 5432}]
        command: [httpd, -f, -p, '5432', -h, /www]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: api}
spec:
  selector: {matchLabels: {app: api}}
  template:
    metadata: {labels: {app: api}}
    spec:
      initContainers:
      - name: pooler
        image: busybox:1
        command: [httpd, -f, -p, '127.0.0.1:5432', -h, /www]
        restartPolicy: Always
      containers:
      - name: app
        image: busybox:1
        command: [sh, -c, 'while sleep 15; do wget -qO- http://$DB_HOST:5432; done']
        env: [{name: DB_HOST, value: localhost}]
