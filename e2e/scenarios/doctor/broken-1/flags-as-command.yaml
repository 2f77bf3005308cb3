# source: https://github.com/kubernetes/kubernetes/issues/8235
# cause: The flags are in command, which replaces the image's entrypoint. They belong in args.
# check: shows pods 'StartError|RunContainerError|CreateContainerError'
# expect: move the flags to args
apiVersion: v1
kind: Namespace
metadata: {name: flags-as-command}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: stress}
spec:
  selector: {matchLabels: {app: stress}}
  template:
    metadata: {labels: {app: stress}}
    spec: {containers: [{name: app, image: 'busybox:1', command: [--cpu, '1']}]}
