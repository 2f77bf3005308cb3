# As in common charts, the password is random unless its Secret exists.
{{- $existing := lookup "v1" "Secret" .Release.Namespace "db" }}
apiVersion: v1
kind: Secret
metadata:
  name: db
  labels: {version: "{{ .Values.version }}"}
data:
  password: {{ if $existing }}{{ $existing.data.password }}{{ else }}{{ randAlphaNum 16 | b64enc }}{{ end }}
---
apiVersion: v1
kind: Service
metadata:
  name: db
spec:
  selector: {app: db}
  ports: [{port: 5432}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: db
  labels: {version: "{{ .Values.version }}"}
spec:
  selector:
    matchLabels: {app: db}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}
  template:
    metadata:
      labels: {app: db}
    spec:
      securityContext: {runAsUser: 999}
      containers:
        - name: db
          image: postgres
          command:
            - sh
            - -ec
            - |
              [ -s $PGDATA/PG_VERSION ] || initdb --auth=scram-sha-256 --pwfile=/login/password --locale=C
              echo 'host all all all scram-sha-256' >$PGDATA/pg_hba.conf
              exec postgres -k /tmp -h 0.0.0.0
          env:
            - {name: PATH, value: "/usr/lib/postgresql/15/bin:/bin"}
            - {name: PGDATA, value: /data/db}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: login, mountPath: /login}
      volumes:
        - {name: login, secret: {secretName: db}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 2Gi}
