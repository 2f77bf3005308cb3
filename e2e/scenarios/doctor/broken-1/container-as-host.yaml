# source: https://github.com/zulip/docker-zulip/issues/89
# cause: DB_HOST is the name of another container of the pod. Containers of a pod reach each other at localhost.
# check: logged chat 'Could not connect'
# expect: same pod: use localhost
apiVersion: v1
kind: Namespace
metadata: {name: container-as-host}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: chat}
spec:
  selector: {matchLabels: {app: chat}}
  template:
    metadata: {labels: {app: chat}}
    spec:
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          if ! nc -w 3 $DB_HOST 5432 </dev/null 2>/dev/null; then
            echo "Could not connect to database server. Exiting."
            exit 1
          fi
          exec sleep 999999
        env: [{name: DB_HOST, value: postgres}]
      - name: postgres
        image: busybox:1
        ports: [{containerPort: 5432}]
        command: [httpd, -f, -p, '5432', -h, /www]
