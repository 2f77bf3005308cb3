# source: https://github.com/project-koku/koku-service-operator/pull/58
# cause: The database's NetworkPolicy admits the API's pods, but not those of the migration Job.
# step: ready
# step: k patch job migrate -p '{"spec":{"suspend":false}}'
# check: logged migrate 'timeout expired' && shows jobs BackoffLimitExceeded
# expect: migrate
apiVersion: v1
kind: Namespace
metadata: {name: policy-omits-job}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: database}
spec:
  podSelector: {matchLabels: {app: database}}
  ingress: [{from: [{podSelector: {matchLabels: {app: api}}}], ports: [{port: 5432}]}]
---
apiVersion: v1
kind: Service
metadata: {name: database}
spec: {selector: {app: database}, ports: [{port: 5432, targetPort: 5432}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: database}
spec:
  selector: {matchLabels: {app: database}}
  template:
    metadata: {labels: {app: database}}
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
        ports: [{containerPort: 8080}]
        command: [httpd, -f, -p, '8080', -h, /www]
---
apiVersion: batch/v1
kind: Job
metadata: {name: migrate}
spec:
  suspend: true
  backoffLimit: 1
  template:
    metadata: {labels: {app: migrate}}
    spec:
      restartPolicy: Never
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          if ! nc -w 3 $DB_HOST 5432 </dev/null 2>/dev/null; then
            echo "OperationalError: connection to server at \"$DB_HOST\", port 5432 failed: timeout expired"
            exit 1
          fi
          echo migrated
        env: [{name: DB_HOST, value: database}]
