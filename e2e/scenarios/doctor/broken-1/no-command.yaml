# source: https://github.com/kubernetes/kubernetes/issues/76589
# cause: The container has no long-running command: the image's shell exits at once.
# check: shows pods CrashLoopBackOff
# expect: command that does not end
apiVersion: v1
kind: Namespace
metadata: {name: no-command}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: toolbox}
spec:
  selector: {matchLabels: {app: toolbox}}
  template:
    metadata: {labels: {app: toolbox}}
    spec: {containers: [{name: app, image: 'busybox:1'}]}
