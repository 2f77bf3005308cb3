# healthy: The blue Deployment is scaled to zero after a switch to green. Its preview Service stays.
# check: ready && responds 200 /
apiVersion: v1
kind: Namespace
metadata: {name: idle-colour}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: blue}
spec:
  replicas: 0
  selector:
    matchLabels: {app: blue}
  template:
    metadata:
      labels: {app: blue}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 8080}
        command: [httpd, -f, -p, '8080', -h, /www]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: green}
spec:
  selector:
    matchLabels: {app: green}
  template:
    metadata:
      labels: {app: green}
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
metadata: {name: preview}
spec:
  selector: {app: blue}
  ports:
  - {port: 8080, targetPort: 8080}
---
apiVersion: v1
kind: Service
metadata: {name: live}
spec:
  selector: {app: green}
  ports:
  - {port: 8080, targetPort: 8080}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: live}
spec:
  rules:
  - host: idle-colour.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: live
            port: {number: 8080}
