# source: https://github.com/nextcloud/helm/issues/328
# cause: The container port, the probes and the Service use 8080, but the image listens on 80.
# check: shows events 'probe failed' && ! ready
# expect: listens on (80|another port)
apiVersion: v1
kind: Namespace
metadata: {name: declared-port}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: nextcloud}
spec:
  selector:
    matchLabels: {app: nextcloud}
  template:
    metadata:
      labels: {app: nextcloud}
    spec:
      containers:
      - name: app
        image: nginx:1
        ports:
        - {name: http, containerPort: 8080}
        livenessProbe:
          httpGet: {path: /status.php, port: http}
        readinessProbe:
          httpGet: {path: /status.php, port: http}
---
apiVersion: v1
kind: Service
metadata: {name: nextcloud}
spec:
  selector: {app: nextcloud}
  ports:
  - {port: 8080, targetPort: http}
