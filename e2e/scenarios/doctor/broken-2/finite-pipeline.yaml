# source: https://github.com/redpanda-data/redpanda-connect-helm-chart/issues/84
# cause: A pipeline that finishes runs as a Deployment, whose restartPolicy Always repeats it. It needs a Job.
# check: shows pods 'restartCount: ([2-9]|[1-9][0-9])'
# expect: use a Job
apiVersion: v1
kind: Namespace
metadata: {name: finite-pipeline}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: benthos}
spec:
  selector:
    matchLabels: {app: benthos}
  template:
    metadata:
      labels: {app: benthos}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 4195}
        command:
        - sh
        - -c
        - |
          echo 'level=info msg="Launching a benthos instance, use CTRL+C to close" @service=benthos'
          tr a-z A-Z </www/index.html
          sleep 3
          echo 'level=info msg="Pipeline has terminated. Shutting down the service" @service=benthos'
