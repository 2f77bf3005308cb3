# healthy: The database password was changed in PostgreSQL and in the Secret, and the application was restarted.
# healthy: PostgreSQL still has the old value in its environment, which only initdb reads, and logged a few failed
# healthy: logins.
# step: ready && responds 200 /invoices
# step: k exec postgres-0 -- psql -h /tmp -U app -d postgres -c "alter role app password 'Hs2fJ9aKe4'"
# step: responds 500 /invoices
# step: sleep 1 # Timestamps have whole seconds, and the whole repair can fit into that of the last failure.
# step: k patch secret postgres -p '{"stringData":{"password":"Hs2fJ9aKe4"}}'
# step: k rollout restart deployment/billing
# step: k rollout status deployment/billing --timeout=30s
# check: ready && responds 200 /invoices
# warns: ^config-stale .*has the new value
apiVersion: v1
kind: Namespace
metadata: {name: rotation-completed}
---
apiVersion: v1
kind: Secret
metadata: {name: postgres}
stringData: {password: kq7Vd2mXw9}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: billing}
data:
  app.py: |
    import psycopg2
    from flask import Flask

    app = Flask(__name__)

    def query(sql, *values):
        connection = psycopg2.connect('')
        try:
            with connection, connection.cursor() as cursor:
                cursor.execute(sql, values or None)
                return cursor.fetchall() if cursor.description else None
        finally:
            connection.close()

    @app.get('/invoices')
    def invoices():
        return {'count': query('select count(*) from invoices')[0][0]}

    @app.get('/healthz')
    def healthz():
        return 'ok'
---
apiVersion: v1
kind: Service
metadata: {name: postgres}
spec:
  selector: {app: postgres}
  ports:
  - {port: 5432, targetPort: 5432}
---
apiVersion: v1
kind: Service
metadata: {name: billing}
spec:
  selector: {app: billing}
  ports:
  - {port: 8000, targetPort: 8000}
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
          create table invoices (total int)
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
apiVersion: apps/v1
kind: Deployment
metadata: {name: billing}
spec:
  selector:
    matchLabels: {app: billing}
  template:
    metadata:
      labels: {app: billing}
    spec:
      containers:
      - name: billing
        image: apps:1
        command: [python3, -m, gunicorn, '--bind=:8000', --pythonpath=/app, --preload, --access-logfile=-,
          'app:app']
        ports:
        - {containerPort: 8000}
        env:
        - {name: PGHOST, value: postgres}
        - {name: PGUSER, value: app}
        - {name: PGDATABASE, value: postgres}
        - name: PGPASSWORD
          valueFrom:
            secretKeyRef: {name: postgres, key: password}
        - name: PGCONNECT_TIMEOUT
          value: '3'
        readinessProbe:
          httpGet: {path: /healthz, port: 8000}
          periodSeconds: 5
          timeoutSeconds: 3
        volumeMounts:
        - {name: code, mountPath: /app}
      volumes:
      - name: code
        configMap: {name: billing}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: rotation-completed.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: billing
            port: {number: 8000}
