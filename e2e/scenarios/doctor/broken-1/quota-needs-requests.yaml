# source: https://github.com/kubernetes/kubernetes/issues/96634
# cause: A ResourceQuota covers requests, and the container sets none.
# step: shows quota used
# step: k scale deploy/web --replicas=1
# check: shows deployments FailedCreate
# expect: must specify requests
apiVersion: v1
kind: Namespace
metadata: {name: quota-needs-requests}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: team}
spec: {hard: {requests.cpu: '2', requests.memory: 1Gi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 0
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports: [{containerPort: 8080}]
        command: [httpd, -f, -p, '8080', -h, /www]
