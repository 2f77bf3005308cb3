# source: https://github.com/spatiumddi/spatiumddi/issues/176
# cause: The frontend's nginx is configured for Docker Compose: it asks the resolver 127.0.0.11 for the host api.
# cause: Pods have no such resolver, and the Service is called ipam-api.
# step: ready && responds 200 /
# check: ready && responds 502 /api/v1/auth/login -d user=ada && logged ipam-frontend 'could not be resolved'
apiVersion: v1
kind: Namespace
metadata: {name: compose-resolver}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: ipam-api}
data:
  app.py: |
    import secrets
    from flask import Flask

    app = Flask(__name__)

    @app.post('/api/v1/auth/login')
    def login():
        return {'token': secrets.token_hex(16)}

    @app.get('/healthz')
    def healthz():
        return 'ok'
---
apiVersion: v1
kind: ConfigMap
metadata: {name: ipam-frontend}
data:
  nginx.conf: |
    daemon off;
    user root;
    pid /tmp/nginx.pid;
    error_log stderr warn;
    events {}
    http {
      access_log /dev/stdout;
      server {
        listen 8080;
        location = /healthz { access_log off; return 200 "ok\n"; }
        resolver 127.0.0.11 valid=10s;
        resolver_timeout 2s;
        location /api/ {
          set $backend http://api:8000;
          proxy_pass $backend;
        }
        location / { root /site; default_type text/html; try_files $uri /index.html; }
      }
    }
---
apiVersion: v1
kind: ConfigMap
metadata: {name: ipam-frontend-pages}
data:
  index.html: |
    <div id="app"></div>
---
apiVersion: v1
kind: Service
metadata: {name: ipam-api}
spec:
  selector: {app: ipam-api}
  ports:
  - {port: 8000, targetPort: 8000}
---
apiVersion: v1
kind: Service
metadata: {name: ipam-frontend}
spec:
  selector: {app: ipam-frontend}
  ports:
  - {port: 8080, targetPort: 8080}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: ipam-api}
spec:
  selector:
    matchLabels: {app: ipam-api}
  template:
    metadata:
      labels: {app: ipam-api}
    spec:
      containers:
      - name: ipam-api
        image: apps:1
        command: [python3, -m, gunicorn, '--bind=:8000', --pythonpath=/app, --preload, --access-logfile=-,
          'app:app']
        ports:
        - {containerPort: 8000}
        readinessProbe:
          httpGet: {path: /healthz, port: 8000}
          periodSeconds: 5
          timeoutSeconds: 3
        volumeMounts:
        - {name: code, mountPath: /app}
      volumes:
      - name: code
        configMap: {name: ipam-api}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: ipam-frontend}
spec:
  selector:
    matchLabels: {app: ipam-frontend}
  template:
    metadata:
      labels: {app: ipam-frontend}
    spec:
      containers:
      - name: nginx
        image: nginx:1
        command: [nginx, -c, /config/nginx.conf]
        ports:
        - {containerPort: 8080}
        readinessProbe:
          httpGet: {path: /healthz, port: 8080}
          periodSeconds: 5
          timeoutSeconds: 3
        volumeMounts:
        - {name: config, mountPath: /config}
        - {name: pages, mountPath: /site}
      volumes:
      - name: config
        configMap: {name: ipam-frontend}
      - name: pages
        configMap: {name: ipam-frontend-pages}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: compose-resolver.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: ipam-frontend
            port: {number: 8080}
