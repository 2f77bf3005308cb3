# healthy: The pod has no root, capabilities, token or writable root file system, and needs none.
# check: ready
apiVersion: v1
kind: Namespace
metadata: {name: hardened}
---
apiVersion: v1
kind: Secret
metadata: {name: keys}
stringData: {key: example}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: vault}
spec:
  selector: {matchLabels: {app: vault}}
  template:
    metadata: {labels: {app: vault}}
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, runAsUser: 1000, fsGroup: 1000}
      volumes:
      - {name: keys, secret: {secretName: keys, defaultMode: 256}}
      - {name: tmp, emptyDir: {}}
      containers:
      - name: app
        image: busybox:1
        command: [sh, -c, cp /keys/key /tmp/key && exec httpd -f -p 8080 -h /www]
        volumeMounts: [{name: keys, mountPath: /keys}, {name: tmp, mountPath: /tmp}]
        readinessProbe: {httpGet: {path: /, port: 8080}}
        securityContext: {readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
