# healthy: A queue worker exits with 0 after each batch to release memory. It did so twice, and now waits for work.
# check: shows pods 'restartCount: ([2-9]|[1-9][0-9])' && ready
apiVersion: v1
kind: Namespace
metadata: {name: recycled-worker}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: worker}
spec:
  selector:
    matchLabels: {app: worker}
  template:
    metadata:
      labels: {app: worker}
    spec:
      volumes:
      - name: data
        emptyDir: {}
      containers:
      - name: app
        image: busybox:1
        volumeMounts:
        - {name: data, mountPath: /queue}
        command:
        - sh
        - -c
        - |
          for batch in 1 2; do
            if mkdir /queue/$batch 2>/dev/null; then echo "Worker stopped: message limit reached"; exit 0; fi
          done
          exec sleep 999999
