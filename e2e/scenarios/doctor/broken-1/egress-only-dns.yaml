# source: https://github.com/ansible/galaxy-operator/pull/278
# cause: The new database may only send DNS queries, so its egress policy blocks the copy from the old one.
# check: logged pg-new 'timed out'
# expect: NetworkPolicy.*egress
apiVersion: v1
kind: Namespace
metadata: {name: egress-only-dns}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: pg-new}
spec:
  podSelector: {matchLabels: {app: pg-new}}
  policyTypes: [Egress]
  egress: [{ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]}]
---
apiVersion: v1
kind: Service
metadata: {name: pg-old}
spec: {selector: {app: pg-old}, ports: [{port: 5432, targetPort: 5432}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: pg-old}
spec:
  selector: {matchLabels: {app: pg-old}}
  template:
    metadata: {labels: {app: pg-old}}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports: [{containerPort: 5432}]
        command: [httpd, -f, -p, '5432', -h, /www]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: pg-new}
spec:
  selector: {matchLabels: {app: pg-new}}
  template:
    metadata: {labels: {app: pg-new}}
    spec:
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          if ! nc -w 3 $PGHOST 5432 </dev/null 2>/dev/null; then
            echo "pg_dump: error: connection to server at \"$PGHOST\", port 5432 failed: Connection timed out"
            exit 1
          fi
          exec sleep 999999
        env: [{name: PGHOST, value: pg-old}]
