# source: https://github.com/yetone/cumora/pull/270
# cause: The Job's activeDeadlineSeconds is shorter than the migration.
# check: shows jobs DeadlineExceeded
# expect: activeDeadlineSeconds
apiVersion: v1
kind: Namespace
metadata: {name: job-deadline}
---
apiVersion: batch/v1
kind: Job
metadata: {name: migrate}
spec:
  activeDeadlineSeconds: 20
  template:
    metadata: {labels: {app: migrate}}
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      containers:
      - name: app
        image: busybox:1
        command: [sh, -c, echo applying 14 migrations; sleep 300]
