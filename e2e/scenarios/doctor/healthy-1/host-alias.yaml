# healthy: DB_HOST is no Service, but hostAliases defines it. The program expands ${DB_HOST} itself.
# check: ready && logged legacy hello
apiVersion: v1
kind: Namespace
metadata: {name: host-alias}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: legacy}
spec:
  selector: {matchLabels: {app: legacy}}
  template:
    metadata: {labels: {app: legacy}}
    spec:
      hostAliases: [{ip: 127.0.0.1, hostnames: [mysql]}]
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          url=`echo "$DB_URL" | sed "s/.{DB_HOST}/$DB_HOST/"`
          while sleep 15; do wget -qO- $url; done
        env: [{name: DB_HOST, value: mysql}, {name: DB_URL, value: 'http://${DB_HOST}:3306'}]
      - name: mysql
        image: busybox:1
        ports: [{containerPort: 3306}]
        command: [httpd, -f, -p, '3306', -h, /www]
