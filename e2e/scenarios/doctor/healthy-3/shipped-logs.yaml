# healthy: nginx writes its access log to a file. A sidecar sends the lines to a collector, so nginx prints nothing.
# step: ready && responds 200 /
# check: ready && responds 200 /index.html && logged collector 'GET /index.html'
apiVersion: v1
kind: Namespace
metadata: {name: shipped-logs}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: docs}
data:
  nginx.conf: |
    daemon off;
    user root;
    pid /tmp/nginx.pid;
    error_log stderr warn;
    events {}
    http {
      access_log /logs/access.log;
      server {
        listen 8080;
        location = /healthz { access_log off; return 200 "ok\n"; }
        location / { root /site; default_type text/html; }
      }
    }
---
apiVersion: v1
kind: ConfigMap
metadata: {name: docs-pages}
data:
  index.html: |
    <h1>Welcome</h1>
---
apiVersion: v1
kind: ConfigMap
metadata: {name: collector}
data:
  app.py: |
    from flask import Flask, request

    app = Flask(__name__)

    @app.post('/ingest')
    def ingest():
        print(request.get_data(as_text=True), flush=True)
        return 'ok'

    @app.get('/healthz')
    def healthz():
        return 'ok'
---
apiVersion: v1
kind: Service
metadata: {name: docs}
spec:
  selector: {app: docs}
  ports:
  - {port: 8080, targetPort: 8080}
---
apiVersion: v1
kind: Service
metadata: {name: collector}
spec:
  selector: {app: collector}
  ports:
  - {port: 9880, targetPort: 9880}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: docs}
spec:
  selector:
    matchLabels: {app: docs}
  template:
    metadata:
      labels: {app: docs}
    spec:
      terminationGracePeriodSeconds: 5
      initContainers:
      - name: shipper
        image: busybox:1
        command:
        - sh
        - -ec
        - |
          touch /logs/access.log
          tail -n +1 -f /logs/access.log | while read -r line; do
            until wget -qO /dev/null --post-data "$line" "$COLLECTOR_URL"; do sleep 3; done
          done
        env:
        - {name: COLLECTOR_URL, value: 'http://collector:9880/ingest'}
        restartPolicy: Always
        volumeMounts:
        - {name: logs, mountPath: /logs}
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
        - {name: logs, mountPath: /logs}
        - {name: pages, mountPath: /site}
      volumes:
      - name: config
        configMap: {name: docs}
      - name: logs
        emptyDir: {sizeLimit: 50Mi}
      - name: pages
        configMap: {name: docs-pages}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: collector}
spec:
  selector:
    matchLabels: {app: collector}
  template:
    metadata:
      labels: {app: collector}
    spec:
      containers:
      - name: collector
        image: apps:1
        command: [python3, -m, gunicorn, '--bind=:9880', --pythonpath=/app, --preload, --access-logfile=-,
          'app:app']
        ports:
        - {containerPort: 9880}
        readinessProbe:
          httpGet: {path: /healthz, port: 9880}
          periodSeconds: 5
          timeoutSeconds: 3
        volumeMounts:
        - {name: code, mountPath: /app}
      volumes:
      - name: code
        configMap: {name: collector}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: shipped-logs.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: docs
            port: {number: 8080}
