# source: https://github.com/elewa-git/opencrane/pull/148
# cause: An upgrade reverted the chart's values to their defaults. The Ingress lost its rules for separate paths and
# cause: sends everything to one Service, so the web UI is no longer served.
# cause: That this Service is the API: Inferred.
# step: ready && responds 200 / && responds 200 /api/status
# step: k patch ingress org --type=json -p '[{"op":"remove","path":"/spec/rules/0/http/paths/1"}]'
# step: k patch ingress org --type=json -p '[{"op":"replace","path":"/spec/rules/0/http/paths/0/path","value":"/"}]'
# check: ready && responds 200 /api/status && responds 404 /
apiVersion: v1
kind: Namespace
metadata: {name: values-reverted}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: control-plane}
data:
  app.py: |
    from flask import Flask

    app = Flask(__name__)

    @app.get('/api/status')
    def status():
        return {'tenants': 3}

    @app.get('/healthz')
    def healthz():
        return 'ok'
---
apiVersion: v1
kind: ConfigMap
metadata: {name: ui}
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
        location / { root /site; default_type text/html; try_files $uri /index.html; }
      }
    }
---
apiVersion: v1
kind: ConfigMap
metadata: {name: ui-pages}
data:
  index.html: |
    <div id="app"></div>
---
apiVersion: v1
kind: Service
metadata: {name: control-plane}
spec:
  selector: {app: control-plane}
  ports:
  - {port: 8000, targetPort: 8000}
---
apiVersion: v1
kind: Service
metadata: {name: ui}
spec:
  selector: {app: ui}
  ports:
  - {port: 8080, targetPort: 8080}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: control-plane}
spec:
  selector:
    matchLabels: {app: control-plane}
  template:
    metadata:
      labels: {app: control-plane}
    spec:
      containers:
      - name: control-plane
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
        configMap: {name: control-plane}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: ui}
spec:
  selector:
    matchLabels: {app: ui}
  template:
    metadata:
      labels: {app: ui}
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
        configMap: {name: ui}
      - name: pages
        configMap: {name: ui-pages}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: org}
spec:
  rules:
  - host: values-reverted.test
    http:
      paths:
      - path: /api
        pathType: Prefix
        backend:
          service:
            name: control-plane
            port: {number: 8000}
      - path: /
        pathType: Prefix
        backend:
          service:
            name: ui
            port: {number: 8080}
