# healthy: An export takes three seconds by design, and threads keep the other routes fast. One user gives up early.
# step: ready && responds 200 /
# step: responds 200 /export --max-time 1 || true
# step: responds 200 /export
# check: ready && responds 200 /
apiVersion: v1
kind: Namespace
metadata: {name: slow-export}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: analytics}
data:
  app.py: |
    import time
    from flask import Flask

    app = Flask(__name__)

    @app.get('/')
    def index():
        return {'datasets': 12}

    @app.get('/export')
    def export():
        time.sleep(3)
        app.logger.warning('slow request: /export took 3.0 s')
        return 'day,visits\nmonday,41\n'

    @app.get('/healthz')
    def healthz():
        return 'ok'
---
apiVersion: v1
kind: Service
metadata: {name: analytics}
spec:
  selector: {app: analytics}
  ports:
  - {port: 8000, targetPort: 8000}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: analytics}
spec:
  selector:
    matchLabels: {app: analytics}
  template:
    metadata:
      labels: {app: analytics}
    spec:
      containers:
      - name: analytics
        image: apps:1
        command: [python3, -m, gunicorn, '--bind=:8000', --pythonpath=/app, --preload, --access-logfile=-,
          --threads=4, --timeout=120, --keep-alive=120, 'app:app']
        ports:
        - {containerPort: 8000}
        readinessProbe:
          httpGet: {path: /healthz, port: 8000}
          periodSeconds: 5
          timeoutSeconds: 3
        startupProbe:
          httpGet: {path: /healthz, port: 8000}
          periodSeconds: 5
          timeoutSeconds: 3
          failureThreshold: 60
        livenessProbe:
          httpGet: {path: /healthz, port: 8000}
          periodSeconds: 20
          timeoutSeconds: 10
        volumeMounts:
        - {name: code, mountPath: /app}
      volumes:
      - name: code
        configMap: {name: analytics}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: slow-export.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: analytics
            port: {number: 8000}
