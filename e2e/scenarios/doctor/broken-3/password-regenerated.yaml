# source: https://github.com/bitnami/charts/issues/2411
# cause: An upgrade generated a new password in the Secret, but the database on the claim keeps the one it was created
# cause: with.
# cause: PostgreSQL stands for MariaDB.
# step: ready && responds 200 /plans
# step: k patch secret postgres -p '{"stringData":{"password":"Zr5bN1yTc8"}}'
# step: k delete pods --all
# check: ready && responds 500 /plans && logged testplans 'password authentication failed'
apiVersion: v1
kind: Namespace
metadata: {name: password-regenerated}
---
apiVersion: v1
kind: Secret
metadata: {name: postgres}
stringData: {password: kq7Vd2mXw9}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: testplans}
data:
  app.py: |
    import os
    import psycopg2
    from flask import Flask

    app = Flask(__name__)

    def query(sql, *values):
        connection = psycopg2.connect(os.environ['DATABASE_URL'])
        try:
            with connection, connection.cursor() as cursor:
                cursor.execute(sql, values or None)
                return cursor.fetchall() if cursor.description else None
        finally:
            connection.close()

    @app.get('/plans')
    def plans():
        return {'plans': query('select name from plans')}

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
metadata: {name: testplans}
spec:
  selector: {app: testplans}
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
          create table plans (name text)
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
metadata: {name: testplans}
spec:
  selector:
    matchLabels: {app: testplans}
  template:
    metadata:
      labels: {app: testplans}
    spec:
      containers:
      - name: testplans
        image: apps:1
        command: [python3, -m, gunicorn, '--bind=:8000', --pythonpath=/app, --preload, --access-logfile=-,
          'app:app']
        ports:
        - {containerPort: 8000}
        env:
        - name: DB_PASSWORD
          valueFrom:
            secretKeyRef: {name: postgres, key: password}
        - {name: DATABASE_URL, value: 'postgresql://app:$(DB_PASSWORD)@postgres:5432/postgres?connect_timeout=3'}
        readinessProbe:
          httpGet: {path: /healthz, port: 8000}
          periodSeconds: 5
          timeoutSeconds: 3
        volumeMounts:
        - {name: code, mountPath: /app}
      volumes:
      - name: code
        configMap: {name: testplans}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: password-regenerated.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: testplans
            port: {number: 8000}
