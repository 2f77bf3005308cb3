# healthy: The service collects crash reports from customers' devices, so its log is full of other programs' errors.
# step: ready && responds 202 /reports -d 'text=dial tcp 127.0.0.1:5432: connect: connection refused'
# step: responds 202 /reports -d 'text=java.lang.OutOfMemoryError: Java heap space'
# step: responds 202 /reports -d 'text=open /var/lib/kiosk/state.db: permission denied'
# check: ready && responds 200 /reports && logged intake 'connection refused'
apiVersion: v1
kind: Namespace
metadata: {name: crash-reports}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: intake}
data:
  app.py: |
    import json
    from flask import Flask, request, send_from_directory

    app = Flask(__name__)

    @app.post('/reports')
    def receive():
        report = {'level': 'info', 'msg': 'report stored', 'severity': 'fatal', 'text': request.form['text']}
        with open('/data/reports.jsonl', 'a') as file:
            print(json.dumps(report), file=file)
        print(json.dumps(report), flush=True)
        return {}, 202

    @app.get('/reports')
    def index():
        return send_from_directory('/data', 'reports.jsonl')

    @app.get('/healthz')
    def healthz():
        return 'ok'
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: reports}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 200Mi}
---
apiVersion: v1
kind: Service
metadata: {name: intake}
spec:
  selector: {app: intake}
  ports:
  - {port: 8000, targetPort: 8000}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: intake}
spec:
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: intake}
  template:
    metadata:
      labels: {app: intake}
    spec:
      containers:
      - name: intake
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
        - {name: data, mountPath: /data}
      volumes:
      - name: code
        configMap: {name: intake}
      - name: data
        persistentVolumeClaim: {claimName: reports}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: crash-reports.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: intake
            port: {number: 8000}
