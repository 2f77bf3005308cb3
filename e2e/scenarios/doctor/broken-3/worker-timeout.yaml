# source: https://www.mshaaker.com/transmissions/006-the-heartbeat-murder
# cause: A prediction blocks its worker for longer than gunicorn's timeout, so gunicorn kills the worker mid-request.
# cause: The times are scaled down, and a sleep with SIGABRT blocked stands for the native computation.
# step: ready && responds 200 /healthz
# check: ready && responds 502 /predict -d image && logged model-api 'WORKER TIMEOUT'
apiVersion: v1
kind: Namespace
metadata: {name: worker-timeout}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: model-api}
data:
  app.py: |
    import signal
    import time
    from flask import Flask, request

    app = Flask(__name__)

    @app.post('/predict')
    def predict():
        request.get_data()
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGABRT])
        time.sleep(9)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGABRT])
        return {'label': 'tabby'}

    @app.get('/healthz')
    def healthz():
        return 'ok'
---
apiVersion: v1
kind: Service
metadata: {name: model-api}
spec:
  selector: {app: model-api}
  ports:
  - {port: 8000, targetPort: 8000}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: model-api}
spec:
  selector:
    matchLabels: {app: model-api}
  template:
    metadata:
      labels: {app: model-api}
    spec:
      containers:
      - name: model-api
        image: apps:1
        command: [python3, -m, gunicorn, '--bind=:8000', --pythonpath=/app, --preload, --access-logfile=-,
          --workers=2, --timeout=2, 'app:app']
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
        configMap: {name: model-api}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: worker-timeout.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: model-api
            port: {number: 8000}
