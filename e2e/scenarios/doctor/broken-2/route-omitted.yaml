# source: https://github.com/GluuFederation/flex/issues/1605
# cause: No Ingress rule sends /jans-fido2 to the Service fido2.
# step: ready
# check: responds 200 /jans-auth/ && responds 404 /jans-fido2/
apiVersion: v1
kind: Namespace
metadata: {name: route-omitted}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: auth-server}
spec:
  selector:
    matchLabels: {app: auth-server}
  template:
    metadata:
      labels: {app: auth-server}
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
          mkdir -p /www/jans-auth
          echo ok >/www/jans-auth/index.html
          exec httpd -f -p 8080 -h /www
---
apiVersion: v1
kind: Service
metadata: {name: auth-server}
spec:
  selector: {app: auth-server}
  ports:
  - {port: 8080, targetPort: 8080}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: fido2}
spec:
  selector:
    matchLabels: {app: fido2}
  template:
    metadata:
      labels: {app: fido2}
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
          mkdir -p /www/jans-fido2
          echo ok >/www/jans-fido2/index.html
          exec httpd -f -p 8080 -h /www
---
apiVersion: v1
kind: Service
metadata: {name: fido2}
spec:
  selector: {app: fido2}
  ports:
  - {port: 8080, targetPort: 8080}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: auth-server}
spec:
  rules:
  - host: route-omitted.test
    http:
      paths:
      - path: /jans-auth
        pathType: Prefix
        backend:
          service:
            name: auth-server
            port: {number: 8080}
