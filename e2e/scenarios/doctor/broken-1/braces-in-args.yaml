# source: https://github.com/grafana/mimir/issues/9993
# cause: An argument has ${POD_IP}, which only a shell expands. Kubernetes expands $(POD_IP).
# check: logged ingester 'bad address'
# expect: POD_IP.* is not expanded
apiVersion: v1
kind: Namespace
metadata: {name: braces-in-args}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: ingester}
spec:
  selector: {matchLabels: {app: ingester}}
  template:
    metadata: {labels: {app: ingester}}
    spec:
      containers:
      - name: app
        image: busybox:1
        env: [{name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}]
        command: [httpd]
        args: [-f, -p, '${POD_IP}:7946']
