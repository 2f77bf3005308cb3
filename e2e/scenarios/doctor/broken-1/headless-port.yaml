# source: https://github.com/kubernetes/kubernetes/issues/131270
# cause: A headless Service does not translate ports: the client uses its port 80, but the pod listens on 8000.
# cause: Inferred.
# check: logged search 'Connection refused'
# expect: nothing maps its port 80
apiVersion: v1
kind: Namespace
metadata: {name: headless-port}
---
apiVersion: v1
kind: Service
metadata: {name: vectors}
spec:
  selector: {app: vectors}
  ports: [{port: 80, targetPort: 8000}]
  clusterIP: None
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: vectors}
spec:
  serviceName: vectors
  selector: {matchLabels: {app: vectors}}
  template:
    metadata: {labels: {app: vectors}}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports: [{containerPort: 8000}]
        command: [httpd, -f, -p, '8000', -h, /www]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: search}
spec:
  selector: {matchLabels: {app: search}}
  template:
    metadata: {labels: {app: search}}
    spec:
      containers:
      - name: app
        image: busybox:1
        command: [sh, -c, wget -qO- "$VECTORS_URL" && exec sleep 999999]
        env: [{name: VECTORS_URL, value: 'http://vectors:80'}]
