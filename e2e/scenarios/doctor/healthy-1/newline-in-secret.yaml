# healthy: Secret values end in a newline or are base64, as the program expects.
# check: ready
apiVersion: v1
kind: Namespace
metadata: {name: newline-in-secret}
---
apiVersion: v1
kind: Secret
metadata: {name: keys}
stringData:
  allowed: |
    alice
    bob
  token: |
    example-token
  key: ZXhhbXBsZS1jb29raWUta2V5
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: login}
spec:
  selector: {matchLabels: {app: login}}
  template:
    metadata: {labels: {app: login}}
    spec:
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          echo "$COOKIE_KEY" | base64 -d >/tmp/key && exec httpd -f -p 8080 -h /www
        env:
        - {name: ALLOWED, valueFrom: {secretKeyRef: {name: keys, key: allowed}}}
        - {name: API_TOKEN, valueFrom: {secretKeyRef: {name: keys, key: token}}}
        - {name: COOKIE_KEY, valueFrom: {secretKeyRef: {name: keys, key: key}}}
