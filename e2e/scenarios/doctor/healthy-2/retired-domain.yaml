# healthy: A retired site redirects every page to its new domain, and answers 410 for its API.
# check: ready && responds 301 / && responds 410 /api/items
apiVersion: v1
kind: Namespace
metadata: {name: retired-domain}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: redirect}
data:
  nginx.conf: |
    daemon off; user root; error_log /dev/stderr; pid /tmp/nginx.pid; events {}
    http {
      access_log /dev/stdout;
      server {
        listen 8080;
        location / { return 301 https://new.test$request_uri; }
        location /api/ { return 410; }
      }
    }
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: redirect}
spec:
  selector:
    matchLabels: {app: redirect}
  template:
    metadata:
      labels: {app: redirect}
    spec:
      volumes:
      - name: config
        configMap: {name: redirect}
      containers:
      - name: app
        image: nginx:1
        ports:
        - {containerPort: 8080}
        volumeMounts:
        - {name: config, mountPath: /etc/nginx}
---
apiVersion: v1
kind: Service
metadata: {name: redirect}
spec:
  selector: {app: redirect}
  ports:
  - {port: 8080, targetPort: 8080}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: redirect}
spec:
  rules:
  - host: retired-domain.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: redirect
            port: {number: 8080}
