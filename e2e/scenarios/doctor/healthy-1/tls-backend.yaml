# healthy: The backend speaks TLS on a port named web, and the Ingress says so.
# step: tls_secret
# check: ready && responds 200 / --location
apiVersion: v1
kind: Namespace
metadata: {name: tls-backend}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: secure}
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
metadata: {name: secure}
spec:
  selector: {matchLabels: {app: secure}}
  template:
    metadata: {labels: {app: secure}}
    spec:
      volumes:
      - {name: secure, configMap: {name: secure}}
      - {name: tls, secret: {secretName: tls}}
      containers:
      - name: app
        image: nginx:1
        volumeMounts: [{name: secure, mountPath: /etc/nginx}, {name: tls, mountPath: /tls}]
        ports: [{name: web, containerPort: 8080}]
---
apiVersion: v1
kind: Service
metadata: {name: secure}
spec: {selector: {app: secure}, ports: [{port: 80, targetPort: web}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: secure
  annotations: {nginx.ingress.kubernetes.io/backend-protocol: HTTPS}
spec:
  tls: [{hosts: [tls-backend.test], secretName: tls}]
  rules:
  - host: tls-backend.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend: {service: {name: secure, port: {number: 80}}}
