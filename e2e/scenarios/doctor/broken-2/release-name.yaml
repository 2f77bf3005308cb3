# source: https://github.com/appsmithorg/appsmith/issues/25688
# cause: The init container waits for prod-appsmith-redis-master, but the Service is prod-redis-master.
# check: k logs deploy/appsmith -c redis-init | grep 'does not resolve'
# expect: no Service .prod-appsmith
apiVersion: v1
kind: Namespace
metadata: {name: release-name}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: redis}
spec:
  selector:
    matchLabels: {app: redis}
  template:
    metadata:
      labels: {app: redis}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 6379}
        command: [httpd, -f, -p, '6379', -h, /www]
---
apiVersion: v1
kind: Service
metadata: {name: prod-redis-master}
spec:
  selector: {app: redis}
  ports:
  - {port: 6379, targetPort: 6379}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: appsmith}
spec:
  selector:
    matchLabels: {app: appsmith}
  template:
    metadata:
      labels: {app: appsmith}
    spec:
      initContainers:
      - name: redis-init
        image: busybox:1
        command:
        - sh
        - -c
        - |
          REDIS_HOST=prod-appsmith-redis-master.release-name.svc.cluster.local
          until error=`nc -w 3 $REDIS_HOST 6379 2>&1 </dev/null`; do
            case $error in *'bad address'*) error='Name does not resolve' ;; esac
            echo "Could not connect to Redis at $REDIS_HOST:6379: $error"
            echo waiting for redis
            sleep 10
          done
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 80}
        env:
        - {name: APPSMITH_REDIS_URL, value: 'redis://prod-appsmith-redis-master.release-name.svc.cluster.local:6379'}
        command: [httpd, -f, -p, '80', -h, /www]
