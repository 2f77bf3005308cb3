# source: https://github.com/camilb/prometheus-kubernetes/issues/22
# cause: The ingress controller for this Ingress was never created. Adapted: the Ingress names its class, because
# cause: this cluster has a built-in controller.
# step: ready
# check: responds 404 / || responds 000 /
# expect: IngressClass .monitoring. does not exist
apiVersion: v1
kind: Namespace
metadata: {name: controller-absent}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: grafana}
spec:
  selector:
    matchLabels: {app: grafana}
  template:
    metadata:
      labels: {app: grafana}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 3000}
        command: [httpd, -f, -p, '3000', -h, /www]
---
apiVersion: v1
kind: Service
metadata: {name: grafana}
spec:
  selector: {app: grafana}
  ports:
  - {port: 3000, targetPort: 3000}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: grafana}
spec:
  rules:
  - host: controller-absent.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: grafana
            port: {number: 3000}
  ingressClassName: monitoring
