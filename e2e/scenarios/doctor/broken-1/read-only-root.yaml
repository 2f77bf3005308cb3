# source: https://github.com/red-hat-storage/odf-operator/pull/289
# cause: readOnlyRootFilesystem is set, and no volume covers the directory of nginx's temporary files.
# check: logged console 'Read-only file system'
# expect: readOnlyRootFilesystem
apiVersion: v1
kind: Namespace
metadata: {name: read-only-root}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: console}
spec:
  selector: {matchLabels: {app: console}}
  template:
    metadata: {labels: {app: console}}
    spec:
      containers:
      - name: app
        image: nginx:1
        ports: [{containerPort: 80}]
        securityContext: {readOnlyRootFilesystem: true}
