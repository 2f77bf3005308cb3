# healthy: A claim waits for its first consumer, a CronJob that runs on leap days.
# check: shows pvc Pending
apiVersion: v1
kind: Namespace
metadata: {name: yearly-claim}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: archive}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: archive}
spec:
  schedule: 0 3 29 2 *
  jobTemplate:
    spec:
      template:
        metadata: {labels: {app: archive}}
        spec:
          restartPolicy: Never
          volumes: [{name: archive, persistentVolumeClaim: {claimName: archive}}]
          containers:
          - name: app
            image: busybox:1
            command: [sh, -c, date >/archive/last]
            volumeMounts: [{name: archive, mountPath: /archive}]
