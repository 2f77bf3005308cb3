apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      # As PID 1, httpd ignores SIGTERM.
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: web
        ports: [{containerPort: 8080}]
