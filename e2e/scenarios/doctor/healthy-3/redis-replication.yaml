# healthy: A Redis primary and its replica, with a password and a claim each. One Service selects only the primary.
# step: k rollout status statefulset/redis --timeout=20s
# step: grep -q OK <<<"$(k exec redis-1 -- redis-cli -h redis-primary set greeting hello)"
# check: ready && grep -q hello <<<"$(k exec redis-1 -- redis-cli get greeting)"
apiVersion: v1
kind: Namespace
metadata: {name: redis-replication}
---
apiVersion: v1
kind: Secret
metadata: {name: redis}
stringData: {password: p3Wm6cRj0u}
---
apiVersion: v1
kind: Service
metadata: {name: redis}
spec:
  clusterIP: None
  selector: {app: redis}
  ports:
  - {port: 6379, targetPort: 6379}
---
apiVersion: v1
kind: Service
metadata: {name: redis-primary}
spec:
  selector: {app: redis, statefulset.kubernetes.io/pod-name: redis-0}
  ports:
  - {port: 6379, targetPort: 6379}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: redis}
spec:
  serviceName: redis
  replicas: 2
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests: {storage: 200Mi}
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
          set -- --dir /data --requirepass "$REDISCLI_AUTH" --masterauth "$REDISCLI_AUTH"
          if [ "$POD_NAME" != redis-0 ]; then set -- "$@" --replicaof redis-primary 6379; fi
          exec redis-server "$@"
        ports:
        - {containerPort: 6379}
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef: {fieldPath: metadata.name}
        - name: REDISCLI_AUTH
          valueFrom:
            secretKeyRef: {name: redis, key: password}
        readinessProbe:
          exec:
            command: [sh, -c, redis-cli ping | grep -q PONG]
          periodSeconds: 10
          timeoutSeconds: 5
        volumeMounts:
        - {name: data, mountPath: /data}
