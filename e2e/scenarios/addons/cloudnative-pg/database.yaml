apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata: {name: db}
spec:
  instances: 3
  imageName: postgres:15
  storage: {size: 1Gi}
  affinity: {podAntiAffinityType: required}
  postgresql:
    synchronous: {method: any, number: 1}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: client}
spec:
  selector: {matchLabels: {app: client}}
  template:
    metadata: {labels: {app: client}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: client
          image: postgres:15
          command: [sleep, "2147483647"]
          env: [{name: PGPASSWORD, valueFrom: {secretKeyRef: {name: db-app, key: password}}}]
