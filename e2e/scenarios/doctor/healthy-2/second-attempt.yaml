# healthy: A Job's first pod failed, and its second completed.
# check: shows jobs 'type: Complete'
apiVersion: v1
kind: Namespace
metadata: {name: second-attempt}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: work}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 100Mi}
---
apiVersion: batch/v1
kind: Job
metadata: {name: import}
spec:
  template:
    metadata:
      labels: {app: import}
    spec:
      restartPolicy: Never
      volumes:
      - name: data
        persistentVolumeClaim: {claimName: work}
      containers:
      - name: app
        image: busybox:1
        volumeMounts:
        - {name: data, mountPath: /work}
        command:
        - sh
        - -c
        - |
          if mkdir /work/started 2>/dev/null; then echo "ERROR: deadlock detected"; exit 1; fi
          echo imported
