# healthy: The informational containerPort is outdated. The Service and the probe use the real port.
# check: ready && responds 200 /
apiVersion: v1
kind: Namespace
metadata: {name: outdated-container-port}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: site}
spec:
  selector:
    matchLabels: {app: site}
  template:
    metadata:
      labels: {app: site}
    spec:
      containers:
      - name: app
        image: nginx:1
        ports:
        - {containerPort: 3000}
        readinessProbe:
          httpGet: {path: /, port: 80}
---
apiVersion: v1
kind: Service
metadata: {name: site}
spec:
  selector: {app: site}
  ports:
  - {port: 3000, targetPort: 80}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: site}
spec:
  rules:
  - host: outdated-container-port.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: site
            port: {number: 3000}
