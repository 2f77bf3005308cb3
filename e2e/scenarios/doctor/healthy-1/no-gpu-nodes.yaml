# healthy: A DaemonSet and its metrics Service are for GPU nodes, and the cluster has none.
# check: shows daemonsets 'observedGeneration: 1'
apiVersion: v1
kind: Namespace
metadata: {name: no-gpu-nodes}
---
apiVersion: v1
kind: Service
metadata: {name: gpu-exporter}
spec: {selector: {app: gpu-exporter}, ports: [{port: 9400, targetPort: 9400}]}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: gpu-exporter}
spec:
  selector: {matchLabels: {app: gpu-exporter}}
  template:
    metadata: {labels: {app: gpu-exporter}}
    spec:
      nodeSelector: {example.com/gpu: 'true'}
      containers:
      - name: app
        image: busybox:1
        ports: [{containerPort: 9400}]
        command: [httpd, -f, -p, '9400', -h, /www]
