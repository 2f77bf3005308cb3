# healthy: The backend answers anonymous requests with 401.
# check: ready && responds 401 / && responds 200 / --user app:example
apiVersion: v1
kind: Namespace
metadata: {name: login-required}
---
apiVersion: v1
kind: Service
metadata: {name: private}
spec: {selector: {app: private}, ports: [{port: 8080, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: private}
spec:
  selector: {matchLabels: {app: private}}
  template:
    metadata: {labels: {app: private}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          echo "/:app:$PASSWORD" >/tmp/httpd.conf
          exec httpd -f -p 8080 -h /www -c /tmp/httpd.conf
        env: [{name: PASSWORD, value: example}]
        ports: [{containerPort: 8080}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: private}
spec:
  rules:
  - host: login-required.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend: {service: {name: private, port: {number: 8080}}}
