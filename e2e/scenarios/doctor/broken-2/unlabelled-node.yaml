# source: https://github.com/loklak/loklak_server/issues/1378
# cause: The nodeSelector needs a label that no node has.
# check: shows pods Unschedulable
# expect: nodeSelector server=primary
apiVersion: v1
kind: Namespace
metadata: {name: unlabelled-node}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: server}
spec:
  selector:
    matchLabels: {app: server}
  template:
    metadata:
      labels: {app: server}
    spec:
      nodeSelector: {server: primary}
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 80}
        command: [httpd, -f, -p, '80', -h, /www]
