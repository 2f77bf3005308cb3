# healthy: The worker listens on no port. Its probes use a port of its sidecar, which the pod does not declare.
# check: ready
apiVersion: v1
kind: Namespace
metadata: {name: probe-via-sidecar}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: worker}
spec:
  selector:
    matchLabels: {app: worker}
  template:
    metadata:
      labels: {app: worker}
    spec:
      volumes:
      - name: data
        emptyDir: {}
      containers:
      - name: app
        image: busybox:1
        volumeMounts:
        - {name: data, mountPath: /state}
        readinessProbe:
          httpGet: {path: /alive, port: 9102}
        command:
        - sh
        - -c
        - |
          touch /state/alive
          exec sleep 999999
      - name: health
        image: busybox:1
        volumeMounts:
        - {name: data, mountPath: /www}
        command:
        - sh
        - -c
        - |
          exec httpd -f -p 9102 -h /www
