# source: https://github.com/kubernetes/dns/issues/316
# cause: A hostNetwork pod lacks dnsPolicy: ClusterFirstWithHostNet, so it cannot resolve Services.
# check: logged collector 'bad address'
# expect: ClusterFirstWithHostNet
apiVersion: v1
kind: Namespace
metadata: {name: host-network-dns}
---
apiVersion: v1
kind: Service
metadata: {name: graphite}
spec: {selector: {app: graphite}, ports: [{port: 2003, targetPort: 2003}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: graphite}
spec:
  selector: {matchLabels: {app: graphite}}
  template:
    metadata: {labels: {app: graphite}}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports: [{containerPort: 2003}]
        command: [httpd, -f, -p, '2003', -h, /www]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: collector}
spec:
  selector: {matchLabels: {app: collector}}
  template:
    metadata: {labels: {app: collector}}
    spec:
      hostNetwork: true
      containers:
      - name: app
        image: busybox:1
        command: [sh, -c, wget -qO- "$SINK" && exec sleep 999999]
        env: [{name: SINK, value: 'http://graphite:2003'}]
