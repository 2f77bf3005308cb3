# source: https://github.com/CloudPirates-io/helm-charts/issues/534
# cause: The server is started with a configuration file, but the ConfigMap that holds it is not mounted.
# check: logged valkey 'open config file'
# expect: neither in the image nor in a volume
apiVersion: v1
kind: Namespace
metadata: {name: config-not-mounted}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: valkey}
data:
  valkey.conf: |
    port 6379
---
apiVersion: v1
kind: Service
metadata: {name: valkey}
spec:
  clusterIP: None
  selector: {app: valkey}
  ports:
  - {port: 6379, targetPort: 6379}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: valkey}
spec:
  serviceName: valkey
  selector:
    matchLabels: {app: valkey}
  template:
    metadata:
      labels: {app: valkey}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 6379}
        args: [valkey-server, /etc/valkey/valkey.conf]
        command:
        - sh
        - -c
        - |
          if [ ! -e "$1" ]; then
            echo "1:C `date '+%d %b %Y %T'`.000 # Fatal error, can't open config file '$1': No such file or directory"
            exit 1
          fi
          exec httpd -f -p 6379 -h /www
