# healthy: The program listens on loopback only, behind a proxy in its pod.
# check: ready && responds 200 /
apiVersion: v1
kind: Namespace
metadata: {name: loopback-behind-proxy}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: portal}
data:
  nginx.conf: |
    daemon off; user root; error_log stderr; pid /tmp/nginx.pid; events {}
    http {
      access_log /dev/stdout;
      server { listen 8080; location / { proxy_pass http://127.0.0.1:9000; } }
    }
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: portal}
spec:
  selector: {matchLabels: {app: portal}}
  template:
    metadata: {labels: {app: portal}}
    spec:
      volumes: [{name: portal, configMap: {name: portal}}]
      containers:
      - name: proxy
        image: nginx:1
        ports: [{containerPort: 8080}]
        volumeMounts: [{name: portal, mountPath: /etc/nginx}]
      - name: app
        image: busybox:1
        ports: [{containerPort: 9000}]
        command: [httpd, -f, -p, '127.0.0.1:9000', -h, /www]
---
apiVersion: v1
kind: Service
metadata: {name: portal}
spec: {selector: {app: portal}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: portal}
spec:
  rules:
  - host: loopback-behind-proxy.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend: {service: {name: portal, port: {number: 80}}}
