apiVersion: v1
kind: Service
metadata: {name: db}
spec: {clusterIP: None, selector: {app: db}, ports: [{port: 5432}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999}
      containers:
      - name: db
        image: postgres
        imagePullPolicy: IfNotPresent
        env:
        - {name: PATH, value: "/usr/lib/postgresql/15/bin:/bin"}
        - {name: PGDATA, value: /data/db}
        command: [sh, -c]
        args: ["[ -s $PGDATA/PG_VERSION ] || initdb --username=postgres --auth=trust --locale=C; exec postgres -h '*' -k /tmp"]
        readinessProbe: {exec: {command: [pg_isready, -h, /tmp]}, periodSeconds: 2, timeoutSeconds: 10}
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 500Mi}}}
