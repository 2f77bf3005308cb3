# healthy: The Ingress deliberately exposes only /hooks/. Requests for the admin pages get 404.
# check: ready && responds 200 /hooks/ && responds 404 /admin/
apiVersion: v1
kind: Namespace
metadata: {name: private-admin}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: ci}
spec:
  selector:
    matchLabels: {app: ci}
  template:
    metadata:
      labels: {app: ci}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 8080}
        command:
        - sh
        - -c
        - |
          mkdir -p /www/hooks
          echo ok >/www/hooks/index.html
          exec httpd -f -p 8080 -h /www
---
apiVersion: v1
kind: Service
metadata: {name: ci}
spec:
  selector: {app: ci}
  ports:
  - {port: 8080, targetPort: 8080}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: admin}
spec:
  selector:
    matchLabels: {app: admin}
  template:
    metadata:
      labels: {app: admin}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 8080}
        command: [httpd, -f, -p, '8080', -h, /www]
---
apiVersion: v1
kind: Service
metadata: {name: admin}
spec:
  selector: {app: admin}
  ports:
  - {port: 8080, targetPort: 8080}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: ci}
spec:
  rules:
  - host: private-admin.test
    http:
      paths:
      - path: /hooks
        pathType: Prefix
        backend:
          service:
            name: ci
            port: {number: 8080}
