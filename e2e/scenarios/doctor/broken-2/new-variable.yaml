# source: https://github.com/adorsys/status-list-server/issues/93
# cause: The new release reads variables that the Deployment does not set, so it dials a default database address.
# cause: The variables' names and the default: Inferred.
# check: logged server 'pool timed out'
# expect: 5432 of localhost
apiVersion: v1
kind: Namespace
metadata: {name: new-variable}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: postgres}
spec:
  selector:
    matchLabels: {app: postgres}
  template:
    metadata:
      labels: {app: postgres}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 5432}
        command: [httpd, -f, -p, '5432', -h, /www]
---
apiVersion: v1
kind: Service
metadata: {name: postgres}
spec:
  selector: {app: postgres}
  ports:
  - {port: 5432, targetPort: 5432}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: server}
spec:
  selector:
    matchLabels: {app: server}
  template:
    metadata:
      labels: {app: server}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 8000}
        env:
        - {name: DATABASE_URL, value: 'postgres://postgres:5432'}
        command:
        - sh
        - -c
        - |
          url=${APP_DATABASE__URL:-postgres://localhost:5432}
          if ! timeout 5 wget -qO /dev/null "http://${url#*//}" 2>/dev/null; then
            sleep 5
            echo 'Error: Failed to connect to database: pool timed out while waiting for an open connection'
            exit 1
          fi
          exec httpd -f -p 8000 -h /www
