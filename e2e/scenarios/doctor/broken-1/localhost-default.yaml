# source: https://github.com/bitnami/charts/issues/9818
# cause: No Redis host is configured, so the program connects to 127.0.0.1 in place of Service redis-master. Inferred.
# check: logged api ECONNREFUSED
# expect: use Service "redis-master"
apiVersion: v1
kind: Namespace
metadata: {name: localhost-default}
---
apiVersion: v1
kind: Service
metadata: {name: redis-master}
spec: {selector: {app: redis-master}, ports: [{port: 6379, targetPort: 6379}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: redis-master}
spec:
  selector: {matchLabels: {app: redis-master}}
  template:
    metadata: {labels: {app: redis-master}}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports: [{containerPort: 6379}]
        command: [httpd, -f, -p, '6379', -h, /www]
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
        command:
        - sh
        - -c
        - |
          host=${REDIS_HOST:-127.0.0.1}
          if ! nc -w 3 $host 6379 </dev/null 2>/dev/null; then
            echo "Error: connect ECONNREFUSED $host:6379"
            echo "    at TCPConnectWrap.afterConnect [as oncomplete] (net.js:1159:16)"
            exit 1
          fi
          exec sleep 999999
