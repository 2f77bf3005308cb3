# healthy: The application sends counters over UDP to a collector that has no TCP port and never replies.
# step: ready
# check: ready && responds 200 /checkout && logged statsd 'checkout.requests'
apiVersion: v1
kind: Namespace
metadata: {name: udp-counters}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: statsd}
data:
  app.py: |
    import collections
    import socket

    server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    server.bind(('', 8125))
    totals = collections.Counter()
    while True:
        name, _, value = server.recv(1500).decode(errors='replace').partition(':')
        totals[name] += value == '1|c'
        print(name, totals[name])
---
apiVersion: v1
kind: ConfigMap
metadata: {name: checkout}
data:
  app.py: |
    import os
    import socket
    from flask import Flask

    app = Flask(__name__)

    @app.get('/checkout')
    def checkout():
        host, port = os.environ['METRICS_ADDRESS'].split(':')
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            client.sendto(b'checkout.requests:1|c', (host, int(port)))
        return 'thank you'

    @app.get('/healthz')
    def healthz():
        return 'ok'
---
apiVersion: v1
kind: Service
metadata: {name: statsd}
spec:
  selector: {app: statsd}
  ports:
  - {port: 8125, targetPort: 8125, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata: {name: checkout}
spec:
  selector: {app: checkout}
  ports:
  - {port: 80, targetPort: 8000}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: statsd}
spec:
  selector:
    matchLabels: {app: statsd}
  template:
    metadata:
      labels: {app: statsd}
    spec:
      terminationGracePeriodSeconds: 2
      containers:
      - name: statsd
        image: apps:1
        command: [python3, -u, /app/app.py]
        ports:
        - {containerPort: 8125, protocol: UDP}
        volumeMounts:
        - {name: code, mountPath: /app}
      volumes:
      - name: code
        configMap: {name: statsd}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: checkout}
spec:
  selector:
    matchLabels: {app: checkout}
  template:
    metadata:
      labels: {app: checkout}
    spec:
      containers:
      - name: checkout
        image: apps:1
        command: [python3, -m, gunicorn, '--bind=:8000', --pythonpath=/app, --preload, --access-logfile=-,
          'app:app']
        ports:
        - {containerPort: 8000}
        env:
        - {name: METRICS_ADDRESS, value: 'statsd:8125'}
        readinessProbe:
          httpGet: {path: /healthz, port: 8000}
          periodSeconds: 5
          timeoutSeconds: 3
        volumeMounts:
        - {name: code, mountPath: /app}
      volumes:
      - name: code
        configMap: {name: checkout}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: udp-counters.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: checkout
            port: {number: 80}
