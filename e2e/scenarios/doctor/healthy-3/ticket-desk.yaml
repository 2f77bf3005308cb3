# healthy: A Job migrates the schema while an init container waits for it. Both log errors until the database is up.
# step: k wait --for=condition=Complete job/migrate --timeout=20s
# step: k rollout status deployment/desk --timeout=20s
# check: responds 200 /tickets
apiVersion: v1
kind: Namespace
metadata: {name: ticket-desk}
---
apiVersion: v1
kind: Secret
metadata: {name: postgres}
stringData: {password: kq7Vd2mXw9}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: desk}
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

    @app.get('/tickets')
    def tickets():
        return {'tickets': query('select id, subject from tickets')}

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
metadata: {name: desk}
spec:
  selector: {app: desk}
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
kind: Job
metadata: {name: migrate}
spec:
  template:
    metadata:
      labels: {app: migrate}
    spec:
      restartPolicy: Never
      containers:
      - name: migrate
        image: apps:1
        command:
        - sh
        - -ec
        - |
          until psql -c 'select 1' >/dev/null; do sleep 3; done
          psql -c 'create table if not exists tickets (id serial primary key, subject text)'
        env:
        - {name: PGHOST, value: postgres}
        - {name: PGUSER, value: app}
        - {name: PGDATABASE, value: postgres}
        - name: PGPASSWORD
          valueFrom:
            secretKeyRef: {name: postgres, key: password}
        - name: PGCONNECT_TIMEOUT
          value: '3'
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: desk}
spec:
  selector:
    matchLabels: {app: desk}
  template:
    metadata:
      labels: {app: desk}
    spec:
      initContainers:
      - name: wait-for-schema
        image: apps:1
        command: [sh, -c, until psql -c 'table tickets'; do sleep 3; done]
        env:
        - {name: PGHOST, value: postgres}
        - {name: PGUSER, value: app}
        - {name: PGDATABASE, value: postgres}
        - name: PGPASSWORD
          valueFrom:
            secretKeyRef: {name: postgres, key: password}
        - name: PGCONNECT_TIMEOUT
          value: '3'
      containers:
      - name: desk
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
        configMap: {name: desk}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: ticket-desk.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: desk
            port: {number: 8000}
