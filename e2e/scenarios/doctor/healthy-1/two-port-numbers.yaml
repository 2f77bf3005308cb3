# healthy: A Service selects two Deployments, whose port http has different numbers.
# check: ready && responds 200 /
apiVersion: v1
kind: Namespace
metadata: {name: two-port-numbers}
---
apiVersion: v1
kind: Service
metadata: {name: site}
spec: {selector: {app: site}, ports: [{port: 80, targetPort: http}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: site}
spec:
  rules:
  - host: two-port-numbers.test
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: site, port: {number: 80}}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: blue}
spec:
  selector: {matchLabels: {app: site, track: blue}}
  template:
    metadata: {labels: {app: site, track: blue}}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports: [{name: http, containerPort: 8080}]
        command: [httpd, -f, -p, '8080', -h, /www]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: green}
spec:
  selector: {matchLabels: {app: site, track: green}}
  template:
    metadata: {labels: {app: site, track: green}}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports: [{name: http, containerPort: 9090}]
        command: [httpd, -f, -p, '9090', -h, /www]
