# healthy: All traffic is denied by default, and each tier may reach only DNS and the next tier.
# step: ready
# check: ready && responds 200 /votes -X POST
apiVersion: v1
kind: Namespace
metadata: {name: segmented-tiers}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: default-deny}
spec:
  podSelector: {}
  policyTypes: [Ingress, Egress]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: dns}
spec:
  podSelector: {}
  policyTypes: [Egress]
  egress:
  - ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: edge}
spec:
  podSelector:
    matchLabels: {app: edge}
  policyTypes: [Ingress, Egress]
  ingress:
  - ports:
    - {port: 8080}
  egress:
  - to:
    - podSelector:
        matchLabels: {app: votes}
    ports:
    - {port: 8000}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: votes}
spec:
  podSelector:
    matchLabels: {app: votes}
  policyTypes: [Ingress, Egress]
  ingress:
  - from:
    - podSelector:
        matchLabels: {app: edge}
    ports:
    - {port: 8000}
  egress:
  - to:
    - podSelector:
        matchLabels: {app: redis}
    ports:
    - {port: 6379}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: redis}
spec:
  podSelector:
    matchLabels: {app: redis}
  policyTypes: [Ingress]
  ingress:
  - from:
    - podSelector:
        matchLabels: {app: votes}
    ports:
    - {port: 6379}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: votes}
data:
  app.py: |
    import os
    import redis
    from flask import Flask

    app = Flask(__name__)
    store = redis.Redis.from_url(os.environ['REDIS_URL'], socket_timeout=3)

    @app.post('/votes')
    def vote():
        return {'votes': store.incr('votes')}

    @app.get('/healthz')
    def healthz():
        return 'ok'
---
apiVersion: v1
kind: ConfigMap
metadata: {name: edge}
data:
  nginx.conf: |
    daemon off;
    user root;
    pid /tmp/nginx.pid;
    error_log stderr warn;
    events {}
    http {
      access_log /dev/stdout;
      server {
        listen 8080;
        location = /healthz { access_log off; return 200 "ok\n"; }
        location / { proxy_pass http://votes:8000; }
      }
    }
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
metadata: {name: votes}
spec:
  selector: {app: votes}
  ports:
  - {port: 8000, targetPort: 8000}
---
apiVersion: v1
kind: Service
metadata: {name: edge}
spec:
  selector: {app: edge}
  ports:
  - {port: 8080, targetPort: 8080}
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
metadata: {name: votes}
spec:
  selector:
    matchLabels: {app: votes}
  template:
    metadata:
      labels: {app: votes}
    spec:
      containers:
      - name: votes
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
        configMap: {name: votes}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: edge}
spec:
  selector:
    matchLabels: {app: edge}
  template:
    metadata:
      labels: {app: edge}
    spec:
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
      volumes:
      - name: config
        configMap: {name: edge}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: segmented-tiers.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: edge
            port: {number: 8080}
