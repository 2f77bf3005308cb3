# source: https://github.com/devantler-tech/platform/pull/3314
# cause: PostgreSQL keeps its data in an emptyDir and lost it when its pod was replaced.
# cause: The application creates its tables only at startup, and its probe does not use the database.
# step: ready && responds 200 /auth/callback
# step: k delete pod -l app=postgres
# check: ready && responds 500 /auth/callback && logged dashboard 'relation "users" does not exist'
apiVersion: v1
kind: Namespace
metadata: {name: schema-lost}
---
apiVersion: v1
kind: Secret
metadata: {name: postgres}
stringData: {password: kq7Vd2mXw9}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: dashboard}
data:
  app.py: |
    import time
    import psycopg2
    from flask import Flask, abort

    app = Flask(__name__)

    def query(sql, *values):
        connection = psycopg2.connect('')
        try:
            with connection, connection.cursor() as cursor:
                cursor.execute(sql, values or None)
                return cursor.fetchall() if cursor.description else None
        finally:
            connection.close()

    while True:
        try:
            query('create table if not exists users (email text primary key)')
            break
        except psycopg2.OperationalError:
            print('waiting for the database', flush=True)
            time.sleep(3)

    @app.get('/auth/callback')
    def callback():
        try:
            query('insert into users values (%s) on conflict do nothing', 'ada@example.com')
        except psycopg2.Error as error:
            app.logger.error('sign-in failed: %s', error)
            abort(500)
        return 'signed in'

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
metadata: {name: dashboard}
spec:
  selector: {app: dashboard}
  ports:
  - {port: 8000, targetPort: 8000}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: postgres}
spec:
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
      volumes:
      - name: data
        emptyDir: {}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: dashboard}
spec:
  selector:
    matchLabels: {app: dashboard}
  template:
    metadata:
      labels: {app: dashboard}
    spec:
      containers:
      - name: dashboard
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
        configMap: {name: dashboard}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: schema-lost.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: dashboard
            port: {number: 8000}
