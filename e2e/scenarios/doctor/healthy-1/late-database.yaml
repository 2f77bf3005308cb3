# healthy: The program crashed until its database's Service was created, and has run since.
# step: logged api 'bad address'
# step: k expose deploy/inventory --port=5432
# check: ready && logged api hello
apiVersion: v1
kind: Namespace
metadata: {name: late-database}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: inventory}
spec:
  selector: {matchLabels: {app: inventory}}
  template:
    metadata: {labels: {app: inventory}}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports: [{containerPort: 5432}]
        command: [httpd, -f, -p, '5432', -h, /www]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: api}
spec:
  selector: {matchLabels: {app: api}}
  template:
    metadata: {labels: {app: api}}
    spec:
      containers:
      - name: app
        image: busybox:1
        command: [sh, -c, 'wget -qO- "http://$DB_HOST:5432" && exec sleep 999999']
        env: [{name: DB_HOST, value: inventory}]
