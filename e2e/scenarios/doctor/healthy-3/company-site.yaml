# healthy: A static site with two replicas, a disruption budget and TLS. Crawlers ask for pages that it never had.
# step: k get secret tls || tls_secret
# step: k rollout status deployment/site --timeout=20s
# step: responds 200 / -L
# step: responds 404 /wp-login.php -L && responds 404 /robots.txt -L && responds 403 /drafts/ -L
# check: ready && responds 200 / -L && responds 200 /about.html -L
apiVersion: v1
kind: Namespace
metadata: {name: company-site}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: site}
data:
  nginx.conf: |
    daemon off;
    user root;
    pid /tmp/nginx.pid;
    error_log stderr warn;
    events {}
    http {
      access_log /dev/stdout;
      server {
        listen 8080;
        location = /healthz { access_log off; return 200 "ok\n"; }
        root /site;
        default_type text/html;
        location /drafts/ { deny all; }
      }
    }
---
apiVersion: v1
kind: ConfigMap
metadata: {name: site-pages}
data:
  index.html: |
    <h1>Welcome</h1>
  about.html: |
    <h1>About us</h1>
---
apiVersion: v1
kind: Service
metadata: {name: site}
spec:
  selector: {app: site}
  ports:
  - {port: 8080, targetPort: 8080}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: site}
spec:
  replicas: 2
  selector:
    matchLabels: {app: site}
  template:
    metadata:
      labels: {app: site}
    spec:
      containers:
      - name: nginx
        image: nginx:1
        command: [nginx, -c, /config/nginx.conf]
        ports:
        - {containerPort: 8080}
        readinessProbe:
          httpGet: {path: /healthz, port: 8080}
          periodSeconds: 5
          timeoutSeconds: 3
        resources:
          requests: {cpu: 10m, memory: 8Mi}
          limits: {memory: 32Mi}
        volumeMounts:
        - {name: config, mountPath: /config}
        - {name: pages, mountPath: /site}
      volumes:
      - name: config
        configMap: {name: site}
      - name: pages
        configMap: {name: site-pages}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: site}
spec:
  minAvailable: 1
  selector:
    matchLabels: {app: site}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  tls:
  - hosts: [company-site.test]
    secretName: tls
  rules:
  - host: company-site.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: site
            port: {number: 8080}
