# healthy: The backend serves only /v1/items, and crawlers get 404.
# check: ready && responds 404 / && responds 404 /robots.txt && responds 200 /v1/items
apiVersion: v1
kind: Namespace
metadata: {name: api-without-root}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: items}
data:
  nginx.conf: |
    daemon off; user root; error_log stderr; pid /tmp/nginx.pid; events {}
    http {
      access_log /dev/stdout;
      server { listen 8080; location / { return 404; } location /v1/items { return 200; } }
    }
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: items}
spec:
  selector: {matchLabels: {app: items}}
  template:
    metadata: {labels: {app: items}}
    spec:
      volumes: [{name: items, configMap: {name: items}}]
      containers:
      - name: app
        image: nginx:1
        ports: [{containerPort: 8080}]
        volumeMounts: [{name: items, mountPath: /etc/nginx}]
---
apiVersion: v1
kind: Service
metadata: {name: items}
spec: {selector: {app: items}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: items}
spec:
  rules:
  - host: api-without-root.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend: {service: {name: items, port: {number: 80}}}
