# source: https://github.com/Unleash/unleash-edge/issues/483
# cause: runAsNonRoot is set without runAsUser, and the image runs as root.
# check: shows pods CreateContainerConfigError
# expect: runAsNonRoot
apiVersion: v1
kind: Namespace
metadata: {name: root-image}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: edge}
spec:
  selector: {matchLabels: {app: edge}}
  template:
    metadata: {labels: {app: edge}}
    spec:
      securityContext: {runAsNonRoot: true}
      containers:
      - name: app
        image: busybox:1
        ports: [{containerPort: 8080}]
        command: [httpd, -f, -p, '8080', -h, /www]
