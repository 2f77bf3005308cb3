# healthy: Redis is a full LRU cache without persistence. It evicts keys, and losing its pod only empties it.
# step: ready && responds 200 /thumbnails/1
# step: k delete pod -l app=redis
# step: ready && responds 200 /warm -X POST
# step: grep -q 'evicted_keys:[1-9]' <<<"$(k exec deploy/redis -- redis-cli info stats)"
# check: ready && responds 200 /thumbnails/1
apiVersion: v1
kind: Namespace
metadata: {name: thumbnail-cache}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: thumbnails}
data:
  app.py: |
    import os
    import random
    import redis
    from flask import Flask

    app = Flask(__name__)
    cache = redis.Redis.from_url(os.environ['REDIS_URL'], socket_timeout=2)

    @app.get('/thumbnails/<int:photo>')
    def thumbnail(photo):
        image = cache.get(photo)
        if image is None:
            print(f'cache miss: thumbnail {photo} not found, rendering it', flush=True)
            image = os.urandom(100_000)
            cache.set(photo, image)
        return image

    @app.post('/warm')
    def warm():
        for photo in random.sample(range(1000), 15):
            thumbnail(photo)
        return 'ok'

    @app.get('/healthz')
    def healthz():
        return 'ok'
---
apiVersion: v1
kind: Service
metadata: {name: redis}
spec:
  selector: {app: redis}
  ports:
  - {port: 6379, targetPort: 6379}
---
apiVersion: v1
kind: Service
metadata: {name: thumbnails}
spec:
  selector: {app: thumbnails}
  ports:
  - {port: 8000, targetPort: 8000}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: redis}
spec:
  selector:
    matchLabels: {app: redis}
  template:
    metadata:
      labels: {app: redis}
    spec:
      containers:
      - name: redis
        image: apps:1
        command: [redis-server, --dir, /data, --protected-mode, 'no', --save, '', --maxmemory,
          4mb, --maxmemory-policy, allkeys-lru]
        ports:
        - {containerPort: 6379}
        readinessProbe:
          exec:
            command: [redis-cli, ping]
          periodSeconds: 10
          timeoutSeconds: 5
        resources:
          requests: {cpu: 10m, memory: 16Mi}
          limits: {memory: 64Mi}
        volumeMounts:
        - {name: data, mountPath: /data}
      volumes:
      - name: data
        emptyDir: {}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: thumbnails}
spec:
  selector:
    matchLabels: {app: thumbnails}
  template:
    metadata:
      labels: {app: thumbnails}
    spec:
      containers:
      - name: thumbnails
        image: apps:1
        command: [python3, -m, gunicorn, '--bind=:8000', --pythonpath=/app, --preload, --access-logfile=-,
          'app:app']
        ports:
        - {containerPort: 8000}
        env:
        - {name: REDIS_URL, value: 'redis://redis:6379/0'}
        readinessProbe:
          httpGet: {path: /healthz, port: 8000}
          periodSeconds: 5
          timeoutSeconds: 3
        volumeMounts:
        - {name: code, mountPath: /app}
      volumes:
      - name: code
        configMap: {name: thumbnails}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: thumbnail-cache.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: thumbnails
            port: {number: 8000}
