# healthy: An API queues imports in Redis for a worker that has no port. The worker rejects a user's malformed documents
# healthy: with a traceback, and goes on.
# step: ready && responds 202 /imports -d 'not json'
# step: logged worker JSONDecodeError
# check: ready && responds 202 /imports -d '[1,2,3]' && logged worker 'imported 3 rows'
apiVersion: v1
kind: Namespace
metadata: {name: import-queue}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: api}
data:
  app.py: |
    import os
    import redis
    from flask import Flask, request

    app = Flask(__name__)
    queue = redis.Redis.from_url(os.environ['REDIS_URL'])

    @app.post('/imports')
    def submit():
        queue.rpush('imports', request.get_data())
        return {'state': 'queued'}, 202

    @app.get('/healthz')
    def healthz():
        return 'ok'
---
apiVersion: v1
kind: ConfigMap
metadata: {name: worker}
data:
  app.py: |
    import json
    import logging
    import os
    import redis

    logging.basicConfig(level=logging.INFO, format='%(asctime)s %(levelname)s %(message)s')
    queue = redis.Redis.from_url(os.environ['REDIS_URL'])
    while True:
        task = queue.blpop('imports', timeout=3)
        if not task:
            continue
        try:
            logging.info('imported %d rows', len(json.loads(task[1])))
        except ValueError:
            logging.exception('import failed, moving it to the rejected list')
            queue.rpush('rejected', task[1])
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
metadata: {name: api}
spec:
  selector: {app: api}
  ports:
  - {port: 8000, targetPort: 8000}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: redis}
spec:
  serviceName: redis
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests: {storage: 200Mi}
  selector:
    matchLabels: {app: redis}
  template:
    metadata:
      labels: {app: redis}
    spec:
      containers:
      - name: redis
        image: apps:1
        command: [redis-server, --dir, /data, --protected-mode, 'no', --appendonly, 'yes']
        ports:
        - {containerPort: 6379}
        readinessProbe:
          exec:
            command: [redis-cli, ping]
          periodSeconds: 10
          timeoutSeconds: 5
        volumeMounts:
        - {name: data, mountPath: /data}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: api}
spec:
  selector:
    matchLabels: {app: api}
  template:
    metadata:
      labels: {app: api}
    spec:
      containers:
      - name: api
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
        configMap: {name: api}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: worker}
spec:
  selector:
    matchLabels: {app: worker}
  template:
    metadata:
      labels: {app: worker}
    spec:
      terminationGracePeriodSeconds: 5
      initContainers:
      - name: wait-for-redis
        image: apps:1
        command: [sh, -c, until redis-cli -h redis ping; do sleep 3; done]
      containers:
      - name: worker
        image: apps:1
        command: [python3, -u, /app/app.py]
        env:
        - {name: REDIS_URL, value: 'redis://redis:6379/0'}
        volumeMounts:
        - {name: code, mountPath: /app}
      volumes:
      - name: code
        configMap: {name: worker}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: import-queue.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: api
            port: {number: 8000}
