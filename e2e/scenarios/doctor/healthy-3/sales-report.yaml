# healthy: A nightly CronJob exports a table to a claim, which no pod mounts between runs. A step starts one run.
# step: k rollout status statefulset/postgres --timeout=20s
# step: k get job report-1 || k create job report-1 --from=cronjob/report
# check: k wait --for=condition=Complete job/report-1 --timeout=10s && logged report 'exported 2 rows'
apiVersion: v1
kind: Namespace
metadata: {name: sales-report}
---
apiVersion: v1
kind: Secret
metadata: {name: postgres}
stringData: {password: kq7Vd2mXw9}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: reports}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 200Mi}
---
apiVersion: v1
kind: Service
metadata: {name: postgres}
spec:
  selector: {app: postgres}
  ports:
  - {port: 5432, targetPort: 5432}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgres}
spec:
  serviceName: postgres
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests: {storage: 200Mi}
  selector:
    matchLabels: {app: postgres}
  template:
    metadata:
      labels: {app: postgres}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999}
      containers:
      - name: postgres
        image: apps:1
        command:
        - sh
        - -ec
        - |
          mkdir -p "$PGDATA"
          chmod 700 "$PGDATA"
          if [ ! -s "$PGDATA/PG_VERSION" ]; then
            echo "$POSTGRES_PASSWORD" >/tmp/password
            initdb -U app --pwfile=/tmp/password --auth-local=trust --auth-host=scram-sha-256 --locale=C -E UTF8 -N
            echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
            postgres --single postgres >/dev/null <<'SQL'
          create table sales (region text, total int)
          insert into sales values ('north', 120), ('south', 80)
          SQL
          fi
          exec postgres -k /tmp -c listen_addresses='*' -c shared_buffers=16MB
        ports:
        - {containerPort: 5432}
        env:
        - {name: PGDATA, value: /var/lib/postgresql/data/pgdata}
        - name: POSTGRES_PASSWORD
          valueFrom:
            secretKeyRef: {name: postgres, key: password}
        readinessProbe:
          exec:
            command: [psql, -h, /tmp, -U, app, -d, postgres, -c, select 1]
          periodSeconds: 10
          timeoutSeconds: 5
        volumeMounts:
        - {name: data, mountPath: /var/lib/postgresql/data}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: report}
spec:
  schedule: '30 2 * * *'
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      activeDeadlineSeconds: 900
      template:
        metadata:
          labels: {app: report}
        spec:
          restartPolicy: Never
          containers:
          - name: export
            image: apps:1
            command:
            - sh
            - -ec
            - |
              until psql -c 'select 1' >/dev/null 2>&1; do sleep 3; done
              file=/reports/sales-`date +%F`.csv
              psql --csv -t -c 'select * from sales' >"$file"
              echo "exported `wc -l <"$file"` rows to $file"
              find /reports -name '*.csv' -mtime +30 -exec rm {} +
            env:
            - {name: PGHOST, value: postgres}
            - {name: PGUSER, value: app}
            - {name: PGDATABASE, value: postgres}
            - name: PGPASSWORD
              valueFrom:
                secretKeyRef: {name: postgres, key: password}
            - name: PGCONNECT_TIMEOUT
              value: '3'
            volumeMounts:
            - {name: reports, mountPath: /reports}
          volumes:
          - name: reports
            persistentVolumeClaim: {claimName: reports}
