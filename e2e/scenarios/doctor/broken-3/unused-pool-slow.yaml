# source: https://github.com/KBVE/kbve/pull/12562
# cause: The readiness endpoint requires every database pool to answer within a second. The read-only pooler is slower,
# cause: so the pod is never ready, although it serves requests from the read-write pool alone.
# step: k rollout status statefulset/postgres --timeout=20s
# step: k rollout status deployment/pooler-ro --timeout=20s
# step: logged jobboard 'GET /ready HTTP/1.1" 503'
# check: responds 503 /verticals && k exec deploy/jobboard -- wget -qO- http://127.0.0.1:8000/verticals
apiVersion: v1
kind: Namespace
metadata: {name: unused-pool-slow}
---
apiVersion: v1
kind: Secret
metadata: {name: postgres}
stringData: {password: kq7Vd2mXw9}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: pooler-ro}
data:
  app.py: |
    import asyncio
    import os

    async def copy(reader, writer):
        try:
            while data := await reader.read(65536):
                writer.write(data)
        except OSError:
            pass
        writer.close()

    async def serve(reader, writer):
        first = await reader.read(65536)
        if not first:
            return writer.close()
        await asyncio.sleep(1.3)
        try:
            server_reader, server_writer = await asyncio.open_connection(os.environ['SERVER_HOST'], 5432)
        except OSError as error:
            print('server connection failed:', error)
            return writer.close()
        server_writer.write(first)
        await asyncio.gather(copy(reader, server_writer), copy(server_reader, writer))

    async def main():
        server = await asyncio.start_server(serve, '0.0.0.0', 6432)
        print('listening on 0.0.0.0:6432')
        await server.serve_forever()

    asyncio.run(main())
---
apiVersion: v1
kind: ConfigMap
metadata: {name: jobboard}
data:
  app.py: |
    import os
    from concurrent.futures import ThreadPoolExecutor, wait
    import psycopg2
    from flask import Flask

    app = Flask(__name__)
    executor = ThreadPoolExecutor(4)

    def ping(pool):
        psycopg2.connect(os.environ[pool]).close()
        return True

    @app.get('/ready')
    def ready():
        checks = {pool: executor.submit(ping, pool) for pool in ('DB_RW_URL', 'DB_RO_URL')}
        done = wait(checks.values(), timeout=1).done
        state = {pool[3:5].lower(): check in done and not check.exception() for pool, check in checks.items()}
        return state, 200 if all(state.values()) else 503

    @app.get('/verticals')
    def verticals():
        ping('DB_RW_URL')
        return {'verticals': ['games', 'web']}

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
metadata: {name: pooler-ro}
spec:
  selector: {app: pooler-ro}
  ports:
  - {port: 6432, targetPort: 6432}
---
apiVersion: v1
kind: Service
metadata: {name: jobboard}
spec:
  selector: {app: jobboard}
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
apiVersion: apps/v1
kind: Deployment
metadata: {name: pooler-ro}
spec:
  selector:
    matchLabels: {app: pooler-ro}
  template:
    metadata:
      labels: {app: pooler-ro}
    spec:
      containers:
      - name: pooler-ro
        image: apps:1
        command: [python3, -u, /app/app.py]
        ports:
        - {containerPort: 6432}
        env:
        - {name: SERVER_HOST, value: postgres}
        readinessProbe:
          tcpSocket: {port: 6432}
          periodSeconds: 5
        volumeMounts:
        - {name: code, mountPath: /app}
      volumes:
      - name: code
        configMap: {name: pooler-ro}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: jobboard}
spec:
  selector:
    matchLabels: {app: jobboard}
  template:
    metadata:
      labels: {app: jobboard}
    spec:
      containers:
      - name: jobboard
        image: apps:1
        command: [python3, -m, gunicorn, '--bind=:8000', --pythonpath=/app, --preload, --access-logfile=-,
          'app:app']
        ports:
        - {containerPort: 8000}
        env:
        - name: PGPASSWORD
          valueFrom:
            secretKeyRef: {name: postgres, key: password}
        - name: PGCONNECT_TIMEOUT
          value: '4'
        - {name: DB_RW_URL, value: 'postgresql://app@postgres:5432/postgres'}
        - {name: DB_RO_URL, value: 'postgresql://app@pooler-ro:6432/postgres'}
        readinessProbe:
          httpGet: {path: /ready, port: 8000}
          periodSeconds: 10
          timeoutSeconds: 3
        volumeMounts:
        - {name: code, mountPath: /app}
      volumes:
      - name: code
        configMap: {name: jobboard}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: unused-pool-slow.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: jobboard
            port: {number: 8000}
