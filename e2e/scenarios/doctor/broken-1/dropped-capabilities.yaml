# source: https://github.com/pulp/pulp-oci-images/issues/747
# cause: The container drops ALL capabilities, but nginx needs CHOWN for its temporary directories.
# check: logged web 'chown.*not permitted'
# expect: capability CHOWN
apiVersion: v1
kind: Namespace
metadata: {name: dropped-capabilities}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: conf}
data:
  nginx.conf: |
    daemon off; user nobody nogroup; error_log stderr; pid /tmp/nginx.pid; events {}
    http { server { listen 8080; } }
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      volumes: [{name: conf, configMap: {name: conf}}]
      containers:
      - name: app
        image: nginx:1
        ports: [{containerPort: 8080}]
        volumeMounts: [{name: conf, mountPath: /etc/nginx}]
        securityContext: {capabilities: {drop: [ALL]}}
