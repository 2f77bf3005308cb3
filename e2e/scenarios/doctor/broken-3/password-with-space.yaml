# source: https://github.com/spotahome/redis-operator/issues/519
# cause: The password in the Secret ends with a space. Redis drops the space when it reads its configuration, but the
# cause: readiness script sends it, so the pod is never ready.
# step: grep -q WRONGPASS <<<"$(k exec redis-0 -- sh /scripts/ready.sh 2>&1)"
# check: logged redis 'Ready to accept connections' && ! ready
apiVersion: v1
kind: Namespace
metadata: {name: password-with-space}
---
apiVersion: v1
kind: Secret
metadata: {name: redis-auth}
stringData: {password: 't4Hn8sLq2e '}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: redis-scripts}
data:
  ready.sh: |
    export REDISCLI_AUTH="$REDIS_PASSWORD"
    redis-cli info replication | grep -q role:master
---
apiVersion: v1
kind: Service
metadata: {name: redis}
spec:
  selector: {app: redis}
  ports:
  - {port: 6379, targetPort: 6379}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: redis}
spec:
  serviceName: redis
  selector:
    matchLabels: {app: redis}
  template:
    metadata:
      labels: {app: redis}
    spec:
      containers:
      - name: redis
        image: apps:1
        command:
        - sh
        - -ec
        - |
          printf 'dir /data\nrequirepass %s\n' "$REDIS_PASSWORD" >/tmp/redis.conf
          exec redis-server /tmp/redis.conf
        ports:
        - {containerPort: 6379}
        env:
        - name: REDIS_PASSWORD
          valueFrom:
            secretKeyRef: {name: redis-auth, key: password}
        readinessProbe:
          exec:
            command: [sh, /scripts/ready.sh]
          periodSeconds: 10
          timeoutSeconds: 5
        volumeMounts:
        - {name: scripts, mountPath: /scripts}
        - {name: data, mountPath: /data}
      volumes:
      - name: scripts
        configMap: {name: redis-scripts}
      - name: data
        emptyDir: {}
