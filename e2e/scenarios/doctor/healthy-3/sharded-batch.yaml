# healthy: An indexed Job has processed its three shards, two at a time, and left its results on a claim.
# check: k wait --for=condition=Complete job/resize --timeout=10s
apiVersion: v1
kind: Namespace
metadata: {name: sharded-batch}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: results}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 200Mi}
---
apiVersion: batch/v1
kind: Job
metadata: {name: resize}
spec:
  completions: 3
  parallelism: 2
  completionMode: Indexed
  template:
    metadata:
      labels: {app: resize}
    spec:
      restartPolicy: Never
      containers:
      - name: resize
        image: busybox:1
        command:
        - sh
        - -ec
        - |
          echo "shard $JOB_COMPLETION_INDEX: starting"
          sleep 3
          seq 100 | gzip >"/results/shard-$JOB_COMPLETION_INDEX.gz"
          echo "shard $JOB_COMPLETION_INDEX: processed=100 skipped=2 failed=0 errors=0"
        resources:
          requests: {cpu: 10m, memory: 8Mi}
          limits: {memory: 32Mi}
        volumeMounts:
        - {name: results, mountPath: /results}
      volumes:
      - name: results
        persistentVolumeClaim: {claimName: results}
