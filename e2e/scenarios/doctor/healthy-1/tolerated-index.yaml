# healthy: One index of a Job fails, and its success policy needs only another.
# check: shows jobs 'type: Complete'
apiVersion: v1
kind: Namespace
metadata: {name: tolerated-index}
---
apiVersion: batch/v1
kind: Job
metadata: {name: search}
spec:
  completionMode: Indexed
  completions: 3
  parallelism: 3
  backoffLimitPerIndex: 0
  successPolicy: {rules: [{succeededIndexes: '0'}]}
  template:
    metadata: {labels: {app: search}}
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          case $JOB_COMPLETION_INDEX in 0) sleep 15;; 1) exit 1;; 2) sleep 3600;; esac
