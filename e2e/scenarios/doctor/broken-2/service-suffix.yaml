# source: https://github.com/helm/charts/issues/7722
# cause: REDIS_HOST names redis-redis-ha, but the Service is redis-redis-ha-master-svc.
# check: logged web 'does not resolve'
# expect: did you mean
apiVersion: v1
kind: Namespace
metadata: {name: service-suffix}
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
metadata: {name: redis-redis-ha-master-svc}
spec:
  selector: {app: redis}
  ports:
  - {port: 6379, targetPort: 6379}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 8080}
        env:
        - {name: REDIS_HOST, value: redis-redis-ha.service-suffix.svc.cluster.local}
        command:
        - sh
        - -c
        - |
          until error=`nc -w 3 $REDIS_HOST 6379 2>&1 </dev/null`; do
            case $error in *'bad address'*) error='Name does not resolve' ;; esac
            echo "Could not connect to Redis at $REDIS_HOST:6379: $error"
            exit 1
          done
          exec httpd -f -p 8080 -h /www
