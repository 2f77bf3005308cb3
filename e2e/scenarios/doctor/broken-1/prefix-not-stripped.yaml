# source: https://github.com/nginx/kubernetes-ingress/issues/843
# cause: The Ingress forwards /api unchanged to a backend that serves at /. It needs a rewrite.
# step: ready
# check: responds 404 /api/ && responds 404 /api/index.html
# expect: nothing rewrites it
apiVersion: v1
kind: Namespace
metadata: {name: prefix-not-stripped}
---
apiVersion: v1
kind: Service
metadata: {name: orders}
spec: {selector: {app: orders}, ports: [{port: 8080, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: orders}
spec:
  selector: {matchLabels: {app: orders}}
  template:
    metadata: {labels: {app: orders}}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports: [{containerPort: 8080}]
        command: [httpd, -f, -p, '8080', -h, /www]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: orders}
spec:
  rules:
  - host: prefix-not-stripped.test
    http:
      paths:
      - path: /api
        pathType: Prefix
        backend: {service: {name: orders, port: {number: 8080}}}
