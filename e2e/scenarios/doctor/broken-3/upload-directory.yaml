# source: https://github.com/bagofwords1/bagofwords/pull/817
# cause: The volume at uploads/ starts empty, so it lacks the subdirectory files/, which the application does not
# cause: create.
# cause: In the thread the volume hides the image's copy of that directory; the image here has none.
# step: ready && responds 200 /api/files
# check: ready && responds 500 /api/files -d a,b && logged backend FileNotFoundError
apiVersion: v1
kind: Namespace
metadata: {name: upload-directory}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: backend}
data:
  app.py: |
    import secrets
    from flask import Flask, request

    app = Flask(__name__)
    files = []

    @app.get('/api/files')
    def index():
        return {'files': files}

    @app.post('/api/files')
    def upload():
        name = secrets.token_hex(8) + '.csv'
        with open(f'uploads/files/{name}', 'wb') as file:
            file.write(request.get_data())
        files.append(name)
        return {'name': name}, 201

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
metadata: {name: backend}
spec:
  selector: {app: backend}
  ports:
  - {port: 8000, targetPort: 8000}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: backend}
spec:
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: backend}
  template:
    metadata:
      labels: {app: backend}
    spec:
      containers:
      - name: backend
        image: apps:1
        command: [python3, -m, gunicorn, '--bind=:8000', --pythonpath=/app, --preload, --access-logfile=-,
          'app:app']
        ports:
        - {containerPort: 8000}
        readinessProbe:
          httpGet: {path: /healthz, port: 8000}
          periodSeconds: 5
          timeoutSeconds: 3
        workingDir: /srv/backend
        volumeMounts:
        - {name: code, mountPath: /app}
        - {name: uploads, mountPath: /srv/backend/uploads}
      volumes:
      - name: code
        configMap: {name: backend}
      - name: uploads
        persistentVolumeClaim: {claimName: uploads}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: upload-directory.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: backend
            port: {number: 8000}
