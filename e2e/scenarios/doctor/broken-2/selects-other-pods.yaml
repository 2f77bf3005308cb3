# source: https://github.com/rueian/gke-hubble-export/pull/3
# cause: The selector of the Service relay matches the exporter's pods, not the relay's.
# check: ready && logged ui 'connection refused'
# expect: Deployment relay that listens
apiVersion: v1
kind: Namespace
metadata: {name: selects-other-pods}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: exporter}
spec:
  selector:
    matchLabels: {app: exporter}
  template:
    metadata:
      labels: {app: exporter}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 4244}
        command: [httpd, -f, -p, '4244', -h, /www]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: relay}
spec:
  selector:
    matchLabels: {app: relay}
  template:
    metadata:
      labels: {app: relay}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 4245}
        command: [httpd, -f, -p, '4245', -h, /www]
---
apiVersion: v1
kind: Service
metadata: {name: relay}
spec:
  selector: {app: exporter}
  ports:
  - {port: 80, targetPort: 4245}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: ui}
spec:
  selector:
    matchLabels: {app: ui}
  template:
    metadata:
      labels: {app: ui}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 8090}
        env:
        - {name: FLOWS_API_ADDR, value: 'relay:80'}
        command:
        - sh
        - -c
        - |
          httpd -p 8090 -h /www
          while sleep 15; do
            timeout 5 wget -qO /dev/null http://$FLOWS_API_ADDR 2>&1 | grep -q refused || continue
            echo 'level=error msg="connecting to hubble-relay failed: rpc error: code = Unavailable desc =' \
              "transport: Error while dialing dial tcp $RELAY_SERVICE_HOST:80: connect: connection refused\""
          done
