# healthy: A StatefulSet was scaled down, and keeps the claim of the removed member.
# step: k get pod queue-1 && ready
# step: k scale sts/queue --replicas=1
# check: ready && k get pvc data-queue-1
apiVersion: v1
kind: Namespace
metadata: {name: retained-claim}
---
apiVersion: v1
kind: Service
metadata: {name: queue}
spec:
  clusterIP: None
  selector: {app: queue}
  ports:
  - {port: 5672, targetPort: 5672}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: queue}
spec:
  serviceName: queue
  replicas: 2
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests: {storage: 100Mi}
  selector:
    matchLabels: {app: queue}
  template:
    metadata:
      labels: {app: queue}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 5672}
        volumeMounts:
        - {name: data, mountPath: /data}
        command: [httpd, -f, -p, '5672', -h, /www]
