# healthy: A Job completed. Its native sidecar ignored SIGTERM, and ended with code 137.
# check: shows jobs 'type: Complete'
apiVersion: v1
kind: Namespace
metadata: {name: killed-sidecar}
---
apiVersion: batch/v1
kind: Job
metadata: {name: report}
spec:
  template:
    metadata:
      labels: {app: report}
    spec:
      restartPolicy: Never
      initContainers:
      - name: sql-proxy
        image: busybox:1
        ports:
        - {containerPort: 5432}
        restartPolicy: Always
        command: [httpd, -f, -p, '5432', -h, /www]
      terminationGracePeriodSeconds: 2
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          sleep 3
          wget -qO- http://127.0.0.1:5432
