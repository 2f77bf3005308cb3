# source: https://github.com/kubernetes/website/pull/5817
# cause: A pod that runs one command and exits has the default restartPolicy, Always.
# check: shows pods 'restartCount: ([2-9]|[1-9][0-9])'
# expect: use a Job
apiVersion: v1
kind: Namespace
metadata: {name: one-shot-pod}
---
apiVersion: v1
kind: Pod
metadata: {name: command-demo}
spec:
  containers:
  - name: app
    image: busybox:1
    command: [hostname]
