# source: https://github.com/ossf/scorecard/issues/310
# cause: The CronJob was not applied again after a change, and still runs the script cron.sh, which the image lacks.
# cause: The step stands for the daily run.
# step: k get job daily-score-1 || k create job daily-score-1 --from=cronjob/daily-score
# check: shows jobs BackoffLimitExceeded || shows pods 'cron.sh.*([Nn]o such file|not found)'
apiVersion: v1
kind: Namespace
metadata: {name: stale-cron-command}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: daily-score}
spec:
  schedule: '0 3 * * *'
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 1
      template:
        metadata:
          labels: {app: daily-score}
        spec:
          restartPolicy: Never
          containers:
          - name: score
            image: apps:1
            command: [./cron/cron.sh]
            env:
            - {name: BUCKET, value: scores}
