# source: https://github.com/constructorfabric/insight/issues/2192
# cause: A failed upgrade and its rollback left no Deployment for the frontend, so the route to its Service fails.
# cause: The gateway in front of the Service: Inferred.
# step: ready && responds 200 / && responds 200 /api/teams
# step: k delete deployment frontend --ignore-not-found
# check: ready && responds 502 / && responds 200 /api/teams
apiVersion: v1
kind: Namespace
metadata: {name: frontend-gone}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: frontend}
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
        listen 3000;
        location = /healthz { access_log off; return 200 "ok\n"; }
        location / { root /site; default_type text/html; }
      }
    }
---
apiVersion: v1
kind: ConfigMap
metadata: {name: frontend-pages}
data:
  index.html: |
    <h1>Insight</h1>
---
apiVersion: v1
kind: ConfigMap
metadata: {name: api}
data:
  app.py: |
    from flask import Flask

    app = Flask(__name__)

    @app.get('/api/teams')
    def teams():
        return {'teams': ['core', 'data']}

    @app.get('/healthz')
    def healthz():
        return 'ok'
---
apiVersion: v1
kind: ConfigMap
metadata: {name: gateway}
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
        location /api/ { proxy_pass http://api:8000; }
        location / { proxy_pass http://frontend:3000; }
      }
    }
---
apiVersion: v1
kind: Service
metadata: {name: frontend}
spec:
  selector: {app: frontend}
  ports:
  - {port: 3000, targetPort: 3000}
---
apiVersion: v1
kind: Service
metadata: {name: api}
spec:
  selector: {app: api}
  ports:
  - {port: 8000, targetPort: 8000}
---
apiVersion: v1
kind: Service
metadata: {name: gateway}
spec:
  selector: {app: gateway}
  ports:
  - {port: 8080, targetPort: 8080}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: frontend}
spec:
  selector:
    matchLabels: {app: frontend}
  template:
    metadata:
      labels: {app: frontend}
    spec:
      containers:
      - name: nginx
        image: nginx:1
        command: [nginx, -c, /config/nginx.conf]
        ports:
        - {containerPort: 3000}
        readinessProbe:
          httpGet: {path: /healthz, port: 3000}
          periodSeconds: 5
          timeoutSeconds: 3
        volumeMounts:
        - {name: config, mountPath: /config}
        - {name: pages, mountPath: /site}
      volumes:
      - name: config
        configMap: {name: frontend}
      - name: pages
        configMap: {name: frontend-pages}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: api}
spec:
  selector:
    matchLabels: {app: api}
  template:
    metadata:
      labels: {app: api}
    spec:
      containers:
      - name: api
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
        configMap: {name: api}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: gateway}
spec:
  selector:
    matchLabels: {app: gateway}
  template:
    metadata:
      labels: {app: gateway}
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
      volumes:
      - name: config
        configMap: {name: gateway}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: frontend-gone.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: gateway
            port: {number: 8080}
