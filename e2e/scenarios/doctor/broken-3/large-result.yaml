# source: https://github.com/pgadmin-org/pgadmin4/issues/8402
# cause: The query tool holds a whole result in memory, so a large query exceeds its container's memory limit.
# cause: The limit and the result are scaled down.
# step: ready && responds 200 '/query?rows=10'
# step: shows pods OOMKilled || { responds 200 '/query?rows=400000'; sleep 5; false; }
# check: shows pods OOMKilled && responds 200 '/query?rows=10'
apiVersion: v1
kind: Namespace
metadata: {name: large-result}
---
apiVersion: v1
kind: Secret
metadata: {name: postgres}
stringData: {password: kq7Vd2mXw9}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: dbadmin}
data:
  app.py: |
    import psycopg2
    from flask import Flask, request

    app = Flask(__name__)

    def query(sql, *values):
        connection = psycopg2.connect('')
        try:
            with connection, connection.cursor() as cursor:
                cursor.execute(sql, values or None)
                return cursor.fetchall() if cursor.description else None
        finally:
            connection.close()

    @app.get('/query')
    def run_query():
        rows = query("select n, repeat('x', 1000) from generate_series(1, %s) n", int(request.args['rows']))
        return {'total': len(rows), 'page': rows[:100]}

    @app.get('/healthz')
    def healthz():
        return 'ok'

    app.run('0.0.0.0', 5050)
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
metadata: {name: dbadmin}
spec:
  selector: {app: dbadmin}
  ports:
  - {port: 5050, targetPort: 5050}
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
apiVersion: apps/v1
kind: Deployment
metadata: {name: dbadmin}
spec:
  selector:
    matchLabels: {app: dbadmin}
  template:
    metadata:
      labels: {app: dbadmin}
    spec:
      containers:
      - name: dbadmin
        image: apps:1
        command: [python3, -u, /app/app.py]
        ports:
        - {containerPort: 5050}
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
          httpGet: {path: /healthz, port: 5050}
          periodSeconds: 5
          timeoutSeconds: 3
        resources:
          requests: {cpu: 10m, memory: 64Mi}
          limits: {memory: 128Mi}
        volumeMounts:
        - {name: code, mountPath: /app}
      volumes:
      - name: code
        configMap: {name: dbadmin}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: large-result.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: dbadmin
            port: {number: 5050}
