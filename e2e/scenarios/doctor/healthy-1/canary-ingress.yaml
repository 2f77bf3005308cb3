# healthy: Two Ingresses have the same host and path, and one is a canary.
# check: ready && responds 200 /
apiVersion: v1
kind: Namespace
metadata: {name: canary-ingress}
---
apiVersion: v1
kind: Service
metadata: {name: stable}
spec: {selector: {app: stable}, ports: [{port: 8080, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: stable}
spec:
  selector: {matchLabels: {app: stable}}
  template:
    metadata: {labels: {app: stable}}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports: [{containerPort: 8080}]
        command: [httpd, -f, -p, '8080', -h, /www]
---
apiVersion: v1
kind: Service
metadata: {name: next}
spec: {selector: {app: next}, ports: [{port: 8080, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: next}
spec:
  selector: {matchLabels: {app: next}}
  template:
    metadata: {labels: {app: next}}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports: [{containerPort: 8080}]
        command: [httpd, -f, -p, '8080', -h, /www]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: stable}
spec:
  rules:
  - host: canary-ingress.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend: {service: {name: stable, port: {number: 8080}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: next
  annotations:
    nginx.ingress.kubernetes.io/canary: 'true'
    nginx.ingress.kubernetes.io/canary-weight: '20'
spec:
  rules:
  - host: canary-ingress.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend: {service: {name: next, port: {number: 8080}}}
