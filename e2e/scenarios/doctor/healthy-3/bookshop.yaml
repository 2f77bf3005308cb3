# healthy: nginx, a Flask API and PostgreSQL on a claim. A visitor asks for a book that does not exist, and another
# healthy: registers a name that is taken, which PostgreSQL logs as an error.
# step: ready && responds 200 /api/books/1
# step: responds 404 /api/books/99 && responds 404 /favicon.ico
# step: responds 409 /api/customers -d name=ada
# check: ready && responds 200 / && responds 200 /api/books/1
apiVersion: v1
kind: Namespace
metadata: {name: bookshop}
---
apiVersion: v1
kind: Secret
metadata: {name: postgres}
stringData: {password: kq7Vd2mXw9}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: api}
data:
  app.py: |
    import os
    import psycopg2
    from flask import Flask, abort, request

    app = Flask(__name__)

    def query(sql, *values):
        connection = psycopg2.connect(os.environ['DATABASE_URL'])
        try:
            with connection, connection.cursor() as cursor:
                cursor.execute(sql, values or None)
                return cursor.fetchall() if cursor.description else None
        finally:
            connection.close()

    @app.get('/api/books/<int:book>')
    def show(book):
        rows = query('select title from books where id = %s', book) or abort(404)
        return {'title': rows[0][0]}

    @app.post('/api/customers')
    def register():
        try:
            query('insert into customers values (%s)', request.form['name'])
        except psycopg2.IntegrityError:
            return {'error': 'this name is taken'}, 409
        return {}, 201

    @app.get('/healthz')
    def healthz():
        return 'ok'
---
apiVersion: v1
kind: ConfigMap
metadata: {name: storefront}
data:
  nginx.conf: |
    daemon off;
    user root;
    pid /tmp/nginx.pid;
    error_log stderr warn;
    events {}
    http {
      access_log /dev/stdout;
      server {
        listen 8080;
        location = /healthz { access_log off; return 200 "ok\n"; }
        location /api/ { proxy_pass http://api:8000; }
        location / { root /site; default_type text/html; }
      }
    }
---
apiVersion: v1
kind: ConfigMap
metadata: {name: storefront-pages}
data:
  index.html: |
    <h1>Welcome</h1>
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
metadata: {name: api}
spec:
  selector: {app: api}
  ports:
  - {port: 8000, targetPort: 8000}
---
apiVersion: v1
kind: Service
metadata: {name: storefront}
spec:
  selector: {app: storefront}
  ports:
  - {port: 8080, targetPort: 8080}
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
          create table books (id int primary key, title text)
          insert into books values (1, 'Middlemarch')
          create table customers (name text primary key)
          insert into customers values ('ada')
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
metadata: {name: api}
spec:
  selector:
    matchLabels: {app: api}
  template:
    metadata:
      labels: {app: api}
    spec:
      containers:
      - name: api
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
        resources:
          requests: {cpu: 10m, memory: 64Mi}
          limits: {memory: 256Mi}
        volumeMounts:
        - {name: code, mountPath: /app}
      volumes:
      - name: code
        configMap: {name: api}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: storefront}
spec:
  selector:
    matchLabels: {app: storefront}
  template:
    metadata:
      labels: {app: storefront}
    spec:
      containers:
      - name: nginx
        image: nginx:1
        command: [nginx, -c, /config/nginx.conf]
        ports:
        - {containerPort: 8080}
        readinessProbe:
          httpGet: {path: /healthz, port: 8080}
          periodSeconds: 5
          timeoutSeconds: 3
        volumeMounts:
        - {name: config, mountPath: /config}
        - {name: pages, mountPath: /site}
      volumes:
      - name: config
        configMap: {name: storefront}
      - name: pages
        configMap: {name: storefront-pages}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: bookshop.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: storefront
            port: {number: 8080}
