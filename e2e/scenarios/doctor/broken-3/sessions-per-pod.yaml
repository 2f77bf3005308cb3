# source: https://github.com/mitos-run/mitos/issues/427
# cause: Each of the two replicas keeps sessions in its own memory, and nothing sends a client back to the same replica.
# step: k rollout status deployment/console --timeout=20s
# step: responds 200 /auth/login -c "$kubeconfig.jar"
# check: ready && grep -q 401 <<<"$(for _ in 1 2 3; do responds 200 /capabilities -b "$kubeconfig.jar"; done)"
apiVersion: v1
kind: Namespace
metadata: {name: sessions-per-pod}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: console}
data:
  app.py: |
    import secrets
    from flask import Flask, abort, request

    app = Flask(__name__)
    sessions = set()

    @app.get('/auth/login')
    def login():
        session = secrets.token_hex(16)
        sessions.add(session)
        return 'signed in', {'Set-Cookie': f'session={session}; Path=/; HttpOnly'}

    @app.get('/capabilities')
    def capabilities():
        if request.cookies.get('session') not in sessions:
            abort(401)
        return {'sandboxes': True}

    @app.get('/healthz')
    def healthz():
        return 'ok'
---
apiVersion: v1
kind: Service
metadata: {name: console}
spec:
  selector: {app: console}
  ports:
  - {port: 8000, targetPort: 8000}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: console}
spec:
  replicas: 2
  selector:
    matchLabels: {app: console}
  template:
    metadata:
      labels: {app: console}
    spec:
      containers:
      - name: console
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
      volumes:
      - name: code
        configMap: {name: console}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: sessions-per-pod.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: console
            port: {number: 8000}
