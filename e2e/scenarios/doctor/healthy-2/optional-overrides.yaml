# healthy: An optional ConfigMap and Secret are absent. The program says so, and uses its defaults.
# check: ready
apiVersion: v1
kind: Namespace
metadata: {name: optional-overrides}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: wiki}
spec:
  selector:
    matchLabels: {app: wiki}
  template:
    metadata:
      labels: {app: wiki}
    spec:
      volumes:
      - name: config
        configMap: {name: wiki-local, optional: true}
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 8080}
        volumeMounts:
        - {name: config, mountPath: /etc/wiki}
        envFrom:
        - secretRef: {name: wiki-extra, optional: true}
        command:
        - sh
        - -c
        - |
          cat /etc/wiki/local.ini || echo using defaults
          exec httpd -f -p 8080 -h /www
