# source: https://github.com/TwiN/helm-charts/issues/45
# cause: The server has TLS turned on, but the probes lack scheme: HTTPS.
# step: tls_secret
# check: shows events 'Liveness probe failed.*400'
# expect: scheme to HTTPS
apiVersion: v1
kind: Namespace
metadata: {name: probe-scheme}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: status}
data:
  nginx.conf: |
    daemon off; user root; error_log stderr; pid /tmp/nginx.pid; events {}
    http {
      access_log /dev/stdout;
      ssl_certificate /tls/tls.crt; ssl_certificate_key /tls/tls.key;
      server { listen 8080 ssl; return 200; }
    }
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: status}
spec:
  selector: {matchLabels: {app: status}}
  template:
    metadata: {labels: {app: status}}
    spec:
      volumes:
      - {name: status, configMap: {name: status}}
      - {name: tls, secret: {secretName: tls}}
      containers:
      - name: app
        image: nginx:1
        ports: [{containerPort: 8080}]
        volumeMounts: [{name: status, mountPath: /etc/nginx}, {name: tls, mountPath: /tls}]
        readinessProbe: {httpGet: {path: /health, port: 8080}}
        livenessProbe: {httpGet: {path: /health, port: 8080}}
