# healthy: A wiki keeps its pages on a claim, and they survive a restart. A LimitRange supplies the resources that the
# healthy: namespace's quota requires.
# step: ready && responds 204 /pages/home -X PUT -d welcome
# step: k rollout restart deployment/wiki
# step: k rollout status deployment/wiki --timeout=30s
# check: ready && responds 200 /pages/home
apiVersion: v1
kind: Namespace
metadata: {name: team-wiki}
---
apiVersion: v1
kind: LimitRange
metadata: {name: defaults}
spec:
  limits:
  - type: Container
    default: {memory: 192Mi}
    defaultRequest: {cpu: 10m, memory: 48Mi}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: team}
spec:
  hard:
    pods: '5'
    limits.memory: 1Gi
    persistentvolumeclaims: '2'
---
apiVersion: v1
kind: ConfigMap
metadata: {name: wiki}
data:
  app.py: |
    import os
    from flask import Flask, request, send_from_directory

    app = Flask(__name__)
    pages = os.environ['WIKI_DIR']

    @app.put('/pages/<name>')
    def save(name):
        with open(os.path.join(pages, name), 'wb') as file:
            file.write(request.get_data())
        return '', 204

    @app.get('/pages/<name>')
    def show(name):
        return send_from_directory(pages, name)

    @app.get('/healthz')
    def healthz():
        return 'ok'
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: pages}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 200Mi}
---
apiVersion: v1
kind: Service
metadata: {name: wiki}
spec:
  selector: {app: wiki}
  ports:
  - {port: 8000, targetPort: 8000}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: wiki}
spec:
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: wiki}
  template:
    metadata:
      labels: {app: wiki}
    spec:
      securityContext: {runAsUser: 65534, runAsGroup: 65534, fsGroup: 65534}
      containers:
      - name: wiki
        image: apps:1
        command: [python3, -m, gunicorn, '--bind=:8000', --pythonpath=/app, --preload, --access-logfile=-,
          'app:app']
        ports:
        - {containerPort: 8000}
        env:
        - {name: WIKI_DIR, value: /data}
        readinessProbe:
          httpGet: {path: /healthz, port: 8000}
          periodSeconds: 5
          timeoutSeconds: 3
        volumeMounts:
        - {name: code, mountPath: /app}
        - {name: pages, mountPath: /data}
      volumes:
      - name: code
        configMap: {name: wiki}
      - name: pages
        persistentVolumeClaim: {claimName: pages}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: team-wiki.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: wiki
            port: {number: 8000}
