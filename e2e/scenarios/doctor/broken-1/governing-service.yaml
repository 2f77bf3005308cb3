# source: https://github.com/kubernetes/kubernetes/issues/74950
# cause: The StatefulSet's serviceName is ledger, but the headless Service is ledger-svc, so its pods have no DNS
# cause: names. Inferred.
# check: logged client UnknownHost
# expect: names no Service
apiVersion: v1
kind: Namespace
metadata: {name: governing-service}
---
apiVersion: v1
kind: Service
metadata: {name: ledger-svc}
spec:
  selector: {app: ledger}
  ports: [{port: 5432, targetPort: 5432}]
  clusterIP: None
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: ledger}
spec:
  serviceName: ledger
  selector: {matchLabels: {app: ledger}}
  template:
    metadata: {labels: {app: ledger}}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports: [{containerPort: 5432}]
        command: [httpd, -f, -p, '5432', -h, /www]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: client}
spec:
  selector: {matchLabels: {app: client}}
  template:
    metadata: {labels: {app: client}}
    spec:
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          if ! nc -w 3 $DB_HOST 5432 </dev/null 2>/dev/null; then
            echo "java.net.UnknownHostException: $DB_HOST"
            echo "    at java.base/java.net.Socket.connect(Socket.java:633)"
            exit 1
          fi
          exec sleep 999999
        env: [{name: DB_HOST, value: ledger-0.ledger-svc.governing-service.svc.cluster.local}]
