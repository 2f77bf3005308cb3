# source: https://github.com/langflow-ai/langflow-helm-charts/issues/34
# cause: Uploads pass through the frontend's nginx, which keeps its default body limit of 1 MB and ignores the variables
# cause: that raise the limit. The thread solves it by routing /api past the frontend; the default limit: Inferred.
# step: ready && responds 201 /api/v1/files -d small
# step: head -c 2500000 /dev/zero >"$kubeconfig.pdf"
# check: ready && responds 413 /api/v1/files --data-binary "@$kubeconfig.pdf" && logged frontend 'too large body'
apiVersion: v1
kind: Namespace
metadata: {name: upload-too-large}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: backend}
data:
  app.py: |
    import os
    from flask import Flask, request

    app = Flask(__name__)
    app.config['MAX_CONTENT_LENGTH'] = int(os.environ['MAX_CONTENT_LENGTH'])

    @app.post('/api/v1/files')
    def upload():
        return {'bytes': len(request.get_data())}, 201

    @app.get('/healthz')
    def healthz():
        return 'ok'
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
        listen 8080;
        location = /healthz { access_log off; return 200 "ok\n"; }
        location /api { proxy_pass http://backend:7860; }
        location / { root /site; default_type text/html; try_files $uri /index.html; }
      }
    }
---
apiVersion: v1
kind: ConfigMap
metadata: {name: frontend-pages}
data:
  index.html: |
    <div id="root"></div>
---
apiVersion: v1
kind: Service
metadata: {name: backend}
spec:
  selector: {app: backend}
  ports:
  - {port: 7860, targetPort: 7860}
---
apiVersion: v1
kind: Service
metadata: {name: frontend}
spec:
  selector: {app: frontend}
  ports:
  - {port: 8080, targetPort: 8080}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: backend}
spec:
  selector:
    matchLabels: {app: backend}
  template:
    metadata:
      labels: {app: backend}
    spec:
      containers:
      - name: backend
        image: apps:1
        command: [python3, -m, gunicorn, '--bind=:7860', --pythonpath=/app, --preload, --access-logfile=-,
          'app:app']
        ports:
        - {containerPort: 7860}
        env:
        - name: MAX_CONTENT_LENGTH
          value: '100000000'
        readinessProbe:
          httpGet: {path: /healthz, port: 7860}
          periodSeconds: 5
          timeoutSeconds: 3
        volumeMounts:
        - {name: code, mountPath: /app}
      volumes:
      - name: code
        configMap: {name: backend}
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
        - {containerPort: 8080}
        env:
        - {name: MAX_UPLOAD_SIZE, value: 100M}
        readinessProbe:
          httpGet: {path: /healthz, port: 8080}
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
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: upload-too-large.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: frontend
            port: {number: 8080}
