# healthy: A single pod uses its whole quota, and its autoscaler is pinned to one replica.
# check: ready
apiVersion: v1
kind: Namespace
metadata: {name: full-quota}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: exact}
spec: {hard: {pods: '1'}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: licence}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: licence}}
  template:
    metadata: {labels: {app: licence}}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports: [{containerPort: 8080}]
        command: [httpd, -f, -p, '8080', -h, /www]
        resources: {requests: {cpu: 10m}}
---
apiVersion: autoscaling/v1
kind: HorizontalPodAutoscaler
metadata: {name: licence}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: licence}
  minReplicas: 1
  maxReplicas: 1
