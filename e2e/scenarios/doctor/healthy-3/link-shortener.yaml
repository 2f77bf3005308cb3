# healthy: Nearly every answer is a redirect or a 404, and there is no page at /. Redis is a second container that
# healthy: listens on loopback and keeps the links on a claim.
# step: ready && responds 201 /docs -X PUT -d url=https://example.com/manual
# step: responds 404 / && responds 404 /dcos
# check: ready && responds 302 /docs
apiVersion: v1
kind: Namespace
metadata: {name: link-shortener}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: links}
data:
  app.py: |
    import os
    import redis
    from flask import Flask, abort, redirect, request

    app = Flask(__name__)
    store = redis.Redis.from_url(os.environ['REDIS_URL'], decode_responses=True)

    @app.put('/<code>')
    def create(code):
        store.set(code, request.form['url'])
        return {'code': code}, 201

    @app.get('/<code>')
    def follow(code):
        return redirect(store.get(code) or abort(404))

    @app.get('/healthz')
    def healthz():
        return 'ok'
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: links}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 200Mi}
---
apiVersion: v1
kind: Service
metadata: {name: links}
spec:
  selector: {app: links}
  ports:
  - {port: 8000, targetPort: 8000}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: links}
spec:
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: links}
  template:
    metadata:
      labels: {app: links}
    spec:
      containers:
      - name: links
        image: apps:1
        command: [python3, -m, gunicorn, '--bind=:8000', --pythonpath=/app, --preload, --access-logfile=-,
          --max-requests=1000, 'app:app']
        ports:
        - {containerPort: 8000}
        env:
        - {name: REDIS_URL, value: 'redis://127.0.0.1:6379/0'}
        readinessProbe:
          httpGet: {path: /healthz, port: 8000}
          periodSeconds: 5
          timeoutSeconds: 3
        volumeMounts:
        - {name: code, mountPath: /app}
      - name: redis
        image: apps:1
        command:
        - redis-server
        - --bind
        - '127.0.0.1'
        - --dir
        - /data
        - --appendonly
        - 'yes'
        readinessProbe:
          exec:
            command: [redis-cli, ping]
          periodSeconds: 10
          timeoutSeconds: 5
        volumeMounts:
        - {name: data, mountPath: /data}
      volumes:
      - name: code
        configMap: {name: links}
      - name: data
        persistentVolumeClaim: {claimName: links}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: link-shortener.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: links
            port: {number: 8000}
