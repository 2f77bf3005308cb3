# The applications of volumes.sh, besides the Helm release of chart/.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: lab}
spec:
  selector: {matchLabels: {app: db}}
  # Scaling it down would delete its claim.
  persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}
  template:
    metadata: {labels: {app: db}}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999}
      containers:
        - name: db
          image: apps:1
          command: [start-postgres, -c, max_wal_size=128MB]
          env: [{name: PGDATA, value: /data/pg}, {name: POSTGRES_PASSWORD, value: secret}]
          readinessProbe:
            exec: {command: [psql, "postgres://postgres:secret@127.0.0.1", -c, select]}
            periodSeconds: 1
            timeoutSeconds: 10
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {storageClassName: local-path, accessModes: [ReadWriteOnce], resources: {requests: {storage: 2Gi}}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: dump, namespace: lab}
spec:
  schedule: 0 3 29 2 *
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          containers: [{name: dump, image: "apps:1"}]
          volumes: [{name: files, persistentVolumeClaim: {claimName: files}}]
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: lan, namespace: lab}
spec: {ipAllowList: {sourceRange: [192.0.2.0/24]}}
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: wiki, namespace: lab}
spec:
  routes:
    - match: Host(`wiki.test`)
      services: [{name: site, port: 80}]
    - match: Host(`wiki.test`) && PathPrefix(`/admin`)
      middlewares: [{name: lan}]
      services: [{name: site, port: 80}]
