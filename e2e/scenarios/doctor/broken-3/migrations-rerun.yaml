# source: https://github.com/trueforge-org/truecharts/issues/30662
# cause: The database is on a claim, but the file .migrate, which lists the applied migrations, is not.
# cause: A new pod applies the migrations again, and one of them fails on the migrated schema.
# step: ready
# step: k delete pod -l app=budget
# check: logged budget 'no such column: password' && ! ready
apiVersion: v1
kind: Namespace
metadata: {name: migrations-rerun}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: budget}
data:
  app.py: |
    import http.server
    import os
    import sqlite3

    MIGRATIONS = {
        '001-accounts': 'create table if not exists auth (password text);',
        '002-methods': """
            begin;
            create table auth_new (method text, extra_data text);
            insert into auth_new select 'password', password from auth;
            drop table auth;
            alter table auth_new rename to auth;
            commit;""",
    }
    print('looking for migrations to apply')
    applied = open('.migrate').read().split() if os.path.exists('.migrate') else []
    database = sqlite3.connect(os.path.join(os.environ['DATA_DIR'], 'account.sqlite'))
    for name, sql in MIGRATIONS.items():
        if name not in applied:
            database.executescript(sql)
            with open('.migrate', 'a') as file:
                print(name, file=file)
    print('listening on port 5006')
    http.server.HTTPServer(('', 5006), http.server.SimpleHTTPRequestHandler).serve_forever()
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 200Mi}
---
apiVersion: v1
kind: Service
metadata: {name: budget}
spec:
  selector: {app: budget}
  ports:
  - {port: 5006, targetPort: 5006}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: budget}
spec:
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: budget}
  template:
    metadata:
      labels: {app: budget}
    spec:
      terminationGracePeriodSeconds: 2
      containers:
      - name: budget
        image: apps:1
        command: [python3, -u, /app/app.py]
        ports:
        - {containerPort: 5006}
        env:
        - {name: DATA_DIR, value: /data}
        readinessProbe:
          tcpSocket: {port: 5006}
          periodSeconds: 5
        workingDir: /srv/budget
        volumeMounts:
        - {name: code, mountPath: /app}
        - {name: data, mountPath: /data}
      volumes:
      - name: code
        configMap: {name: budget}
      - name: data
        persistentVolumeClaim: {claimName: data}
