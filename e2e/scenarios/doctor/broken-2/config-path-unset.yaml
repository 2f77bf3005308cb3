# source: https://github.com/temporalio/helm-charts/issues/931
# cause: TEMPORAL_SERVER_CONFIG_FILE_PATH is not set, so the server ignores the mounted configuration.
# check: logged frontend 'Unable to load'
apiVersion: v1
kind: Namespace
metadata: {name: config-path-unset}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: temporal}
data:
  config_template.yaml: |
    persistence:
      defaultStore: default
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: frontend}
spec:
  selector:
    matchLabels: {app: frontend}
  template:
    metadata:
      labels: {app: frontend}
    spec:
      volumes:
      - name: config
        configMap: {name: temporal}
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 7233}
        env:
        - {name: SERVICES, value: frontend}
        volumeMounts:
        - {name: config, mountPath: /etc/temporal/config}
        command:
        - sh
        - -c
        - |
          if ! grep -qs defaultStore "$TEMPORAL_SERVER_CONFIG_FILE_PATH"; then
            echo 'Unable to load configuration: Persistence.DataStores[default](value).Cassandra.Hosts: zero value.'
            exit 1
          fi
          exec httpd -f -p 7233 -h /www
