# The pods of node.sh, churn.sh and dense.sh, which set `replicas`. Each mounts a ConfigMap and a Secret, has an HTTP
# probe and an exec probe, and logs a line a second.
apiVersion: v1
kind: ConfigMap
metadata: {name: web}
data: {greeting: hello}
---
apiVersion: v1
kind: Secret
metadata: {name: web}
stringData: {token: example}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 1
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      containers:
      - name: web
        image: busybox:latest
        imagePullPolicy: IfNotPresent
        # `read` times out on an empty pipe. Unlike `sleep`, it starts no process.
        command:
        - sh
        - -c
        - |
          httpd -h /www
          echo $HOSTNAME >/www/name
          mkfifo /tmp/empty
          exec <>/tmp/empty
          while echo serving on port 80; do read -t 1; done
        readinessProbe:
          httpGet: {path: /, port: 80}
          periodSeconds: 5
          timeoutSeconds: 5
        livenessProbe:
          exec: {command: ["true"]}
          periodSeconds: 10
          timeoutSeconds: 10
        # The request defaults to the limit, with which 250 pods would need a machine with 16 GiB.
        resources:
          requests: {memory: 4Mi}
          limits: {memory: 64Mi}
        volumeMounts:
        - {name: config, mountPath: /config}
        - {name: secret, mountPath: /secret}
      volumes:
      - name: config
        configMap: {name: web}
      - name: secret
        secret: {secretName: web}
      terminationGracePeriodSeconds: 1
