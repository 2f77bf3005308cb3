# healthy: The program loads a model for an hour, and its startup probe allows two.
# check: logged model loading
apiVersion: v1
kind: Namespace
metadata: {name: slow-start}
---
apiVersion: v1
kind: Service
metadata: {name: model}
spec: {selector: {app: model}, ports: [{port: 8080, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: model}
spec:
  progressDeadlineSeconds: 7200
  selector: {matchLabels: {app: model}}
  template:
    metadata: {labels: {app: model}}
    spec:
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          echo loading weights; sleep 3600; exec httpd -f -p 8080 -h /www
        ports: [{containerPort: 8080}]
        startupProbe: {httpGet: {path: /, port: 8080}, periodSeconds: 20, failureThreshold: 360}
