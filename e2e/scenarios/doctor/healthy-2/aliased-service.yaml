# healthy: The client reaches a renamed Service through an ExternalName Service.
# check: ready && logged client hello
apiVersion: v1
kind: Namespace
metadata: {name: aliased-service}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: billing}
spec:
  selector:
    matchLabels: {app: billing}
  template:
    metadata:
      labels: {app: billing}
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
metadata: {name: billing}
spec:
  selector: {app: billing}
  ports:
  - {port: 8080, targetPort: 8080}
---
apiVersion: v1
kind: Service
metadata: {name: invoices}
spec: {type: ExternalName, externalName: billing.aliased-service.svc.cluster.local}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: client}
spec:
  selector:
    matchLabels: {app: client}
  template:
    metadata:
      labels: {app: client}
    spec:
      containers:
      - name: app
        image: busybox:1
        env:
        - {name: API_URL, value: 'http://invoices:8080'}
        command:
        - sh
        - -c
        - |
          while sleep 15; do timeout 5 wget -qO- $API_URL; done
