# source: https://github.com/codecentric/helm-charts/issues/127
# cause: The Ingress path matches only /, and the application redirects to /auth/. Adapted: pathType Exact stands for
# cause: the path matching of GKE.
# step: ready
# check: responds 302 / && responds 404 /auth/
# expect: pathType Exact
apiVersion: v1
kind: Namespace
metadata: {name: root-path-only}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: keycloak}
data:
  nginx.conf: |
    daemon off; user root; error_log /dev/stderr; pid /tmp/nginx.pid; events {}
    http {
      access_log /dev/stdout;
      server {
        listen 8080;
        absolute_redirect off;
        location = / { return 302 /auth/; }
        location /auth/ { return 200 Welcome; }
      }
    }
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: keycloak}
spec:
  selector:
    matchLabels: {app: keycloak}
  template:
    metadata:
      labels: {app: keycloak}
    spec:
      volumes:
      - name: config
        configMap: {name: keycloak}
      containers:
      - name: app
        image: nginx:1
        ports:
        - {containerPort: 8080}
        volumeMounts:
        - {name: config, mountPath: /etc/nginx}
---
apiVersion: v1
kind: Service
metadata: {name: keycloak}
spec:
  selector: {app: keycloak}
  ports:
  - {port: 8080, targetPort: 8080}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: keycloak}
spec:
  rules:
  - host: root-path-only.test
    http:
      paths:
      - path: /
        pathType: Exact
        backend:
          service:
            name: keycloak
            port: {number: 8080}
