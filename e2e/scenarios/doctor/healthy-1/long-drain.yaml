# healthy: A replaced worker finishes its task within a grace period of two hours.
# step: ready
# step: k rollout restart deploy/encoder
# check: ready && logged encoder finishing
apiVersion: v1
kind: Namespace
metadata: {name: long-drain}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: encoder}
spec:
  selector: {matchLabels: {app: encoder}}
  template:
    metadata: {labels: {app: encoder}}
    spec:
      terminationGracePeriodSeconds: 7200
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          trap 'echo finishing the current task; sleep 3600; exit' TERM
          sleep 999999 & wait
