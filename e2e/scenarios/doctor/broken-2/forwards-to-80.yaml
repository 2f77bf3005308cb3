# source: https://github.com/Unleash/helm-charts/issues/106
# cause: The Service forwards to port 80, but the pod listens on 3063.
# step: ready
# check: responds 502 / || responds 503 /
# expect: do not listen on 80
apiVersion: v1
kind: Namespace
metadata: {name: forwards-to-80}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: edge}
spec:
  selector:
    matchLabels: {app: edge}
  template:
    metadata:
      labels: {app: edge}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 3063}
        command: [httpd, -f, -p, '3063', -h, /www]
---
apiVersion: v1
kind: Service
metadata: {name: edge}
spec:
  selector: {app: edge}
  ports:
  - {port: 80, targetPort: 80}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: edge}
spec:
  rules:
  - host: forwards-to-80.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: edge
            port: {number: 80}
