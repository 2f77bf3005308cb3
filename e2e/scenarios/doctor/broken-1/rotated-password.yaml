# source: https://github.com/OT-CONTAINER-KIT/redis-operator/pull/1886
# cause: The Secret changed after the replica started. Its variable has the old password until it is restarted.
# step: ready
# step: k patch secret auth -p '{"stringData":{"password":"second-example"}}'
# step: k rollout restart deploy/primary
# check: logged replica WRONGPASS
# expect: an old value
apiVersion: v1
kind: Namespace
metadata: {name: rotated-password}
---
apiVersion: v1
kind: Secret
metadata: {name: auth}
stringData: {password: first-example}
---
apiVersion: v1
kind: Service
metadata: {name: primary}
spec: {selector: {app: primary}, ports: [{port: 6379, targetPort: 6379}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: primary}
spec:
  selector: {matchLabels: {app: primary}}
  template:
    metadata: {labels: {app: primary}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          echo "/:app:$PASSWORD" >/tmp/httpd.conf
          exec httpd -f -p 6379 -h /www -c /tmp/httpd.conf
        env: [{name: PASSWORD, valueFrom: {secretKeyRef: {name: auth, key: password}}}]
        ports: [{containerPort: 6379}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: replica}
spec:
  selector: {matchLabels: {app: replica}}
  template:
    metadata: {labels: {app: replica}}
    spec:
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          while sleep 15; do
            wget -qO /dev/null "http://app:$PASSWORD@primary:6379/" 2>&1 | grep -q 401 &&
              echo '1:S # Unable to AUTH to MASTER: -WRONGPASS invalid username-password pair or user is disabled.'
          done
        env: [{name: PASSWORD, valueFrom: {secretKeyRef: {name: auth, key: password}}}]
