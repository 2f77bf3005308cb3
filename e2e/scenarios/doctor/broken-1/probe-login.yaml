# source: https://github.com/rh-aiservices-bu/s4/pull/8
# cause: The readiness probe asks for a path that needs authentication.
# check: shows events 'Readiness probe failed.*401'
# expect: needs authentication
apiVersion: v1
kind: Namespace
metadata: {name: probe-login}
---
apiVersion: v1
kind: Service
metadata: {name: files}
spec: {selector: {app: files}, ports: [{port: 80, targetPort: 5000}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: files}
spec:
  selector: {matchLabels: {app: files}}
  template:
    metadata: {labels: {app: files}}
    spec:
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          echo /api:admin:example >/tmp/httpd.conf
          exec httpd -f -p 5000 -h /www -c /tmp/httpd.conf
        ports: [{containerPort: 5000}]
        readinessProbe: {httpGet: {path: /api/notice, port: 5000}}
