# healthy: The program keeps looking for an optional tracing agent that is not installed.
# warns: ^client-address
# check: ready && logged shop 'tracing' && responds 200 /
apiVersion: v1
kind: Namespace
metadata: {name: optional-lookup}
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec: {selector: {app: shop}, ports: [{port: 8080, targetPort: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  rules:
  - host: optional-lookup.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend: {service: {name: shop, port: {number: 8080}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          httpd -p 8080 -h /www
          until nc -w 3 jaeger-agent 5778 </dev/null 2>/dev/null; do
            echo "INFO tracing is off: lookup jaeger-agent: no such host"
            sleep 30
          done
          exec sleep 999999
        ports: [{containerPort: 8080}]
        readinessProbe: {httpGet: {path: /, port: 8080}}
