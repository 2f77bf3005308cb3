# source: https://github.com/gke-labs/gemini-for-kubernetes-development/issues/915
# cause: Redis runs as user 65532 and cannot write to its volume, which belongs to root. After a failed snapshot it
# cause: refuses writes, and the API, which writes at startup, crashes.
# cause: The Job, which the steps delete, gives the volume the owner and mode of a new disk.
# step: k wait --for=condition=Complete job/new-disk --timeout=20s
# step: k delete job new-disk --ignore-not-found
# step: responds 500 /login && logged api MISCONF
# step: k delete pod -l app=api
# check: logged api MISCONF && ! ready && responds 503 /login
apiVersion: v1
kind: Namespace
metadata: {name: snapshot-denied}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: api}
data:
  app.py: |
    import os
    import secrets
    import time
    import redis
    from flask import Flask

    app = Flask(__name__)
    store = redis.Redis.from_url(os.environ['REDIS_URL'])
    while True:
        try:
            store.set('session:system', secrets.token_hex(16))
            break
        except redis.ConnectionError:
            print('waiting for Redis', flush=True)
            time.sleep(3)

    @app.get('/login')
    def login():
        store.set(f'session:{secrets.token_hex(16)}', 'ada', ex=3600)
        return 'signed in'

    @app.get('/healthz')
    def healthz():
        return 'ok'
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: redis-data}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 200Mi}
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
apiVersion: batch/v1
kind: Job
metadata: {name: new-disk}
spec:
  template:
    metadata:
      labels: {app: new-disk}
    spec:
      restartPolicy: Never
      containers:
      - name: chmod
        image: busybox:1
        command: [sh, -ec, 'chown 0:0 /data; chmod 755 /data']
        volumeMounts:
        - {name: data, mountPath: /data}
      volumes:
      - name: data
        persistentVolumeClaim: {claimName: redis-data}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: redis}
spec:
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: redis}
  template:
    metadata:
      labels: {app: redis}
    spec:
      securityContext: {runAsUser: 65532, runAsGroup: 65532}
      terminationGracePeriodSeconds: 5
      containers:
      - name: redis
        image: apps:1
        command:
        - redis-server
        - --dir
        - /data
        - --protected-mode
        - 'no'
        - --save
        - '10'
        - '1'
        ports:
        - {containerPort: 6379}
        readinessProbe:
          tcpSocket: {port: 6379}
          periodSeconds: 5
        volumeMounts:
        - {name: data, mountPath: /data}
      volumes:
      - name: data
        persistentVolumeClaim: {claimName: redis-data}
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
        - {name: REDIS_URL, value: 'redis://redis:6379/0?socket_connect_timeout=3'}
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
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: snapshot-denied.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: api
            port: {number: 8000}
