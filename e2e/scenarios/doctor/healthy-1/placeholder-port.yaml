# healthy: A headless Service exists only to name the workers. Nothing listens on its placeholder port.
# check: ready && k exec worker-0 -- nslookup -type=a worker-0.worker.placeholder-port.svc.cluster.local
apiVersion: v1
kind: Namespace
metadata: {name: placeholder-port}
---
apiVersion: v1
kind: Service
metadata: {name: worker}
spec:
  selector: {app: worker}
  ports: [{name: placeholder, port: 1234}]
  clusterIP: None
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: worker}
spec:
  serviceName: worker
  selector: {matchLabels: {app: worker}}
  template:
    metadata: {labels: {app: worker}}
    spec:
      containers: [{name: app, image: 'busybox:1', command: [sh, -c, exec sleep 999999]}]
