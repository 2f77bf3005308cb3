# source: https://github.com/alexjustesen/speedtest-tracker/issues/2249
# cause: The memory limit is lower than the application needs, so it is killed some time after each start.
# cause: The limit, and the scheduled task that takes the memory: Inferred.
# step: ready || shows pods OOMKilled
# check: shows pods OOMKilled
apiVersion: v1
kind: Namespace
metadata: {name: periodic-restarts}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: tracker}
data:
  app.py: |
    import http.server
    import threading
    import time

    server = http.server.ThreadingHTTPServer(('', 8000), http.server.SimpleHTTPRequestHandler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    print('ready to handle connections')
    while True:
        time.sleep(25)
        print('running scheduled tasks')
        samples = [b'x' * 2**20 for _ in range(160)]
        del samples
---
apiVersion: v1
kind: Service
metadata: {name: tracker}
spec:
  selector: {app: tracker}
  ports:
  - {port: 80, targetPort: 8000}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: tracker}
spec:
  selector:
    matchLabels: {app: tracker}
  template:
    metadata:
      labels: {app: tracker}
    spec:
      containers:
      - name: tracker
        image: apps:1
        command: [python3, -u, /app/app.py]
        ports:
        - {containerPort: 8000}
        readinessProbe:
          tcpSocket: {port: 8000}
          periodSeconds: 5
        workingDir: /tmp
        resources:
          requests: {cpu: 10m, memory: 64Mi}
          limits: {memory: 100Mi}
        volumeMounts:
        - {name: code, mountPath: /app}
      volumes:
      - name: code
        configMap: {name: tracker}
