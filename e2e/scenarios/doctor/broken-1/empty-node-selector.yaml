# source: https://github.com/portainer/portainer/issues/6215
# cause: A patch set the nodeSelector kubernetes.io/hostname to an empty value.
# step: ready
# step: k patch deploy/admin -p '{"spec":{"template":{"spec":{"nodeSelector":{"kubernetes.io/hostname":""}}}}}'
# check: shows pods Unschedulable
# expect: nodeSelector kubernetes.io/hostname=
apiVersion: v1
kind: Namespace
metadata: {name: empty-node-selector}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: admin}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: admin}}
  template:
    metadata: {labels: {app: admin}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: app
        image: busybox:1
        ports: [{containerPort: 9000}]
        command: [httpd, -f, -p, '9000', -h, /www]
