# source: https://github.com/goauthentik/authentik/issues/10751
# cause: The label app.kubernetes.io/name of the database pod was overwritten, so its Service no longer selects it.
# step: ready && responds 200 /
# step: k label pod postgres-0 app.kubernetes.io/name=identity --overwrite
# check: logged server 'PostgreSQL connection failed' && responds 503 / && ! ready
apiVersion: v1
kind: Namespace
metadata: {name: relabelled-database}
---
apiVersion: v1
kind: Secret
metadata: {name: postgres}
stringData: {password: kq7Vd2mXw9}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: server}
data:
  app.py: |
    import json
    import psycopg2
    from flask import Flask, abort

    app = Flask(__name__)

    @app.get('/')
    @app.get('/health/ready')
    def index():
        try:
            psycopg2.connect('').close()
        except psycopg2.OperationalError as error:
            print(json.dumps({'level': 'info', 'event': f'PostgreSQL connection failed: {error}'}), flush=True)
            abort(503)
        return 'ok'
---
apiVersion: v1
kind: Service
metadata: {name: postgres}
spec:
  selector: {app.kubernetes.io/name: postgresql, app.kubernetes.io/instance: identity}
  ports:
  - {port: 5432, targetPort: 5432}
---
apiVersion: v1
kind: Service
metadata: {name: server}
spec:
  selector: {app: server}
  ports:
  - {port: 9000, targetPort: 9000}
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
    matchLabels: {app.kubernetes.io/name: postgresql, app.kubernetes.io/instance: identity}
  template:
    metadata:
      labels: {app.kubernetes.io/name: postgresql, app.kubernetes.io/instance: identity}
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
metadata: {name: server}
spec:
  selector:
    matchLabels: {app: server}
  template:
    metadata:
      labels: {app: server}
    spec:
      containers:
      - name: server
        image: apps:1
        command: [python3, -m, gunicorn, '--bind=:9000', --pythonpath=/app, --preload, --access-logfile=-,
          'app:app']
        ports:
        - {containerPort: 9000}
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
          httpGet: {path: /health/ready, port: 9000}
          periodSeconds: 5
          timeoutSeconds: 5
        volumeMounts:
        - {name: code, mountPath: /app}
      volumes:
      - name: code
        configMap: {name: server}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: relabelled-database.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: server
            port: {number: 9000}
