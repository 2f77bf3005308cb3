# healthy: A proxy has a backup upstream whose Deployment is started only for maintenance.
# check: ready && responds 200 /
apiVersion: v1
kind: Namespace
metadata: {name: backup-upstream}
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec:
  selector: {app: shop}
  ports:
  - {port: 8080, targetPort: 8080}
---
apiVersion: v1
kind: Service
metadata: {name: sorry}
spec:
  selector: {app: sorry}
  ports:
  - {port: 8080, targetPort: 8080}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 8080}
        command: [httpd, -f, -p, '8080', -h, /www]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: sorry}
spec:
  replicas: 0
  selector:
    matchLabels: {app: sorry}
  template:
    metadata:
      labels: {app: sorry}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 8080}
        command: [httpd, -f, -p, '8080', -h, /www]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: proxy}
data:
  nginx.conf: |
    daemon off; user root; error_log /dev/stderr; pid /tmp/nginx.pid; events {}
    http {
      access_log /dev/stdout;
      upstream shop { server shop:8080; server sorry:8080 backup; }
      server { listen 8080; location / { proxy_pass http://shop; } }
    }
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: proxy}
spec:
  selector:
    matchLabels: {app: proxy}
  template:
    metadata:
      labels: {app: proxy}
    spec:
      volumes:
      - name: config
        configMap: {name: proxy}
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
metadata: {name: proxy}
spec:
  selector: {app: proxy}
  ports:
  - {port: 8080, targetPort: 8080}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: proxy}
spec:
  rules:
  - host: backup-upstream.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: proxy
            port: {number: 8080}
