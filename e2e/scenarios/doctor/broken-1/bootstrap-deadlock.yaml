# source: https://github.com/neuvector/neuvector-helm/pull/642
# cause: The pod is ready only once it resolves its headless Service, which lacks publishNotReadyAddresses.
# check: logged controller 'no such host' && ! ready
# expect: publishNotReadyAddresses
apiVersion: v1
kind: Namespace
metadata: {name: bootstrap-deadlock}
---
apiVersion: v1
kind: Service
metadata: {name: members}
spec:
  selector: {app: controller}
  ports: [{port: 8300, targetPort: 8300}]
  clusterIP: None
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: controller}
spec:
  serviceName: members
  selector: {matchLabels: {app: controller}}
  template:
    metadata: {labels: {app: controller}}
    spec:
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          httpd -p 8300 -h /www
          until nc -w 3 $JOIN 8300 </dev/null 2>/dev/null; do
            echo "cannot join the cluster: lookup $JOIN: no such host; retrying"
            sleep 10
          done
          exec httpd -f -p 8080 -h /www
        env: [{name: JOIN, value: members.bootstrap-deadlock}]
        ports: [{containerPort: 8300}]
        readinessProbe: {httpGet: {path: /, port: 8080}}
