# source: https://github.com/kunobi-ninja/kache/pull/767
# cause: A rolling update starts the new pod while the old one holds the lock on their volume. It needs the strategy
# cause: Recreate.
# step: ready
# step: k set env deploy/planner RELEASE=2
# check: logged planner 'already locked'
# expect: uses the same claim
apiVersion: v1
kind: Namespace
metadata: {name: rollout-lock}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: planner}
spec:
  selector: {matchLabels: {app: planner}}
  template:
    metadata: {labels: {app: planner}}
    spec:
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          if ! mkdir /data/LOCK 2>/dev/null; then
            echo "Error: Database at /data/LOCK is already locked by another process"
            exit 1
          fi
          trap 'rmdir /data/LOCK; exit' TERM
          httpd -f -p 8080 -h /www & wait
        volumeMounts: [{name: data, mountPath: /data}]
        readinessProbe: {httpGet: {path: /, port: 8080}}
