# source: https://github.com/argoproj/argo-cd/issues/2953
# cause: The Ingress ends TLS and sends plain HTTP to a backend that redirects all plain HTTP to HTTPS.
# step: tls_secret
# check: responds 307 / --location --max-redirs 10
# expect: in a loop
apiVersion: v1
kind: Namespace
metadata: {name: redirect-loop}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: deployer}
data:
  nginx.conf: |
    daemon off; user root; error_log stderr; pid /tmp/nginx.pid; events {}
    http {
      access_log /dev/stdout;
      server { listen 8080; return 307 https://$host$request_uri; }
    }
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: deployer}
spec:
  selector: {matchLabels: {app: deployer}}
  template:
    metadata: {labels: {app: deployer}}
    spec:
      volumes: [{name: deployer, configMap: {name: deployer}}]
      containers:
      - name: app
        image: nginx:1
        ports: [{containerPort: 8080}]
        volumeMounts: [{name: deployer, mountPath: /etc/nginx}]
---
apiVersion: v1
kind: Service
metadata: {name: deployer}
spec: {selector: {app: deployer}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: deployer}
spec:
  tls: [{hosts: [redirect-loop.test], secretName: tls}]
  rules:
  - host: redirect-loop.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend: {service: {name: deployer, port: {number: 80}}}
