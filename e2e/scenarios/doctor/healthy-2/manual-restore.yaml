# healthy: A suspended CronJob is a template for manual restores. Its Secret is created only for a restore.
# check: ready
apiVersion: v1
kind: Namespace
metadata: {name: manual-restore}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: db}
spec:
  selector:
    matchLabels: {app: db}
  template:
    metadata:
      labels: {app: db}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 5432}
        command: [httpd, -f, -p, '5432', -h, /www]
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  selector: {app: db}
  ports:
  - {port: 5432, targetPort: 5432}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: restore}
spec:
  schedule: '* * * * *'
  suspend: true
  jobTemplate:
    spec:
      template:
        metadata:
          labels: {app: restore}
        spec:
          restartPolicy: Never
          containers:
          - name: app
            image: busybox:1
            envFrom:
            - secretRef: {name: restore-key}
            command:
            - sh
            - -c
            - |
              echo restored
