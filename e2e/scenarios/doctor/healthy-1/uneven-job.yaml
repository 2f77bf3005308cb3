# healthy: One container of a Job has finished its share, and the other is still working.
# check: shows pods Completed && logged export 'exporting orders'
apiVersion: v1
kind: Namespace
metadata: {name: uneven-job}
---
apiVersion: batch/v1
kind: Job
metadata: {name: export}
spec:
  template:
    metadata: {labels: {app: export}}
    spec:
      restartPolicy: Never
      containers:
      - {name: users, image: 'busybox:1', command: [sh, -c, echo exported users]}
      - name: orders
        image: busybox:1
        command: [sh, -c, echo exporting orders; sleep 3600]
