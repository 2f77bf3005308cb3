# healthy: A rollout of a missing image was undone.
# step: ready
# step: k set image deploy/blog app=busybox:missing
# step: shows pods 'ErrImagePull|ImagePullBackOff'
# step: k rollout undo deploy/blog
# check: ready
apiVersion: v1
kind: Namespace
metadata: {name: rolled-back}
---
apiVersion: v1
kind: Service
metadata: {name: blog}
spec: {selector: {app: blog}, ports: [{port: 8080, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: blog}
spec:
  selector: {matchLabels: {app: blog}}
  template:
    metadata: {labels: {app: blog}}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports: [{containerPort: 8080}]
        command: [httpd, -f, -p, '8080', -h, /www]
