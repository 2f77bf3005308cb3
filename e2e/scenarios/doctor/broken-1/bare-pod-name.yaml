# source: https://github.com/kubernetes-up-and-running/examples/issues/4
# cause: The replica names its primary kv-0. Other pods resolve only kv-0.kv, with the headless Service's name.
# check: logged kv 'Unable to connect'
# expect: only through a headless Service
apiVersion: v1
kind: Namespace
metadata: {name: bare-pod-name}
---
apiVersion: v1
kind: Service
metadata: {name: kv}
spec: {selector: {app: kv}, ports: [{port: 6379, targetPort: 6379}], clusterIP: None}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: kv}
spec:
  serviceName: kv
  replicas: 2
  selector: {matchLabels: {app: kv}}
  template:
    metadata: {labels: {app: kv}}
    spec:
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          httpd -p 6379 -h /www
          until nc -w 3 $PRIMARY 6379 </dev/null 2>/dev/null; do
            echo "1:S * Connecting to MASTER $PRIMARY:6379"
            echo "1:S # Unable to connect to MASTER: Resource temporarily unavailable"
            sleep 15
          done
          exec sleep 999999
        env: [{name: PRIMARY, value: kv-0}]
        ports: [{containerPort: 6379}]
