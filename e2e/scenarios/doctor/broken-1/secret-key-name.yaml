# source: https://github.com/acryldata/datahub-helm/pull/195
# cause: The variable refers to the key graph-password, but the Secret's key is password.
# check: shows pods CreateContainerConfigError
# expect: no key "graph-password"
apiVersion: v1
kind: Namespace
metadata: {name: secret-key-name}
---
apiVersion: v1
kind: Secret
metadata: {name: graph}
stringData: {password: example}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: catalog}
spec:
  selector: {matchLabels: {app: catalog}}
  template:
    metadata: {labels: {app: catalog}}
    spec:
      containers:
      - name: app
        image: busybox:1
        env:
        - name: GRAPH_PASSWORD
          valueFrom: {secretKeyRef: {name: graph, key: graph-password}}
        ports: [{containerPort: 8080}]
        command: [httpd, -f, -p, '8080', -h, /www]
