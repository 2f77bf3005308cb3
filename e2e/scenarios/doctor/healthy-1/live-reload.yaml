# healthy: A ConfigMap changed after the pod started, and the program serves the new file.
# step: ready
# step: k patch configmap pages -p '{"data":{"new.html":"new"}}'
# check: responds 200 /new.html
apiVersion: v1
kind: Namespace
metadata: {name: live-reload}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: pages}
data: {index.html: home}
---
apiVersion: v1
kind: Service
metadata: {name: pages}
spec: {selector: {app: pages}, ports: [{port: 8080, targetPort: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: pages}
spec:
  rules:
  - host: live-reload.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend: {service: {name: pages, port: {number: 8080}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: pages}
spec:
  selector: {matchLabels: {app: pages}}
  template:
    metadata: {labels: {app: pages}}
    spec:
      volumes: [{name: pages, configMap: {name: pages}}]
      containers:
      - name: app
        image: busybox:1
        ports: [{containerPort: 8080}]
        volumeMounts: [{name: pages, mountPath: /www}]
        command: [httpd, -f, -p, '8080', -h, /www]
