# source: https://github.com/firefly-iii/kubernetes/pull/38
# cause: The claim for uploads is mounted at a path to which the application does not write, so a restart loses them.
# cause: The wrong path: Inferred.
# step: ready && responds 201 /attachments/receipt.txt -X PUT -d paid
# step: responds 200 /attachments/receipt.txt
# step: k delete pod -l app=ledger
# check: ready && responds 200 /healthz && responds 404 /attachments/receipt.txt
apiVersion: v1
kind: Namespace
metadata: {name: attachments-lost}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: ledger}
data:
  app.py: |
    import os
    from flask import Flask, request, send_from_directory

    app = Flask(__name__)
    uploads = os.path.join('/srv/html', 'storage', 'upload')
    os.makedirs(uploads, exist_ok=True)

    @app.put('/attachments/<name>')
    def store(name):
        with open(os.path.join(uploads, name), 'wb') as file:
            file.write(request.get_data())
        return 'stored', 201

    @app.get('/attachments/<name>')
    def fetch(name):
        return send_from_directory(uploads, name)

    @app.get('/healthz')
    def healthz():
        return 'ok'
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: uploads}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 200Mi}
---
apiVersion: v1
kind: Service
metadata: {name: ledger}
spec:
  selector: {app: ledger}
  ports:
  - {port: 8000, targetPort: 8000}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: ledger}
spec:
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: ledger}
  template:
    metadata:
      labels: {app: ledger}
    spec:
      containers:
      - name: ledger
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
        - {name: uploads, mountPath: /srv/html/ledger/storage/upload}
      volumes:
      - name: code
        configMap: {name: ledger}
      - name: uploads
        persistentVolumeClaim: {claimName: uploads}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: attachments-lost.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: ledger
            port: {number: 8000}
