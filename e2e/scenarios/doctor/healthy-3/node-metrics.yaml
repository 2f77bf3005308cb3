# healthy: A DaemonSet exports metrics as an unprivileged user with a read-only root. A scraper finds it through DNS.
# step: ready
# check: ready && logged scraper 'node_load1'
apiVersion: v1
kind: Namespace
metadata: {name: node-metrics}
---
apiVersion: v1
kind: Service
metadata: {name: exporter}
spec:
  clusterIP: None
  selector: {app: exporter}
  ports:
  - {port: 9100, targetPort: metrics}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: exporter}
spec:
  selector:
    matchLabels: {app: exporter}
  template:
    metadata:
      labels: {app: exporter}
    spec:
      tolerations:
      - {operator: Exists}
      securityContext: {runAsNonRoot: true, runAsUser: 65534, fsGroup: 65534}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 2
      containers:
      - name: exporter
        image: busybox:1
        command:
        - sh
        - -ec
        - |
          httpd -p 9100 -h /metrics
          while true; do
            echo "node_load1{node=\"$NODE_NAME\"} `cut -d' ' -f1 /proc/loadavg`" >/metrics/next
            mv /metrics/next /metrics/metrics
            sleep 15
          done
        ports:
        - {name: metrics, containerPort: 9100}
        env:
        - name: NODE_NAME
          valueFrom:
            fieldRef: {fieldPath: spec.nodeName}
        readinessProbe:
          httpGet: {path: /metrics, port: metrics}
          periodSeconds: 5
          timeoutSeconds: 3
        resources:
          requests: {cpu: 10m, memory: 4Mi}
          limits: {memory: 32Mi}
        securityContext:
          readOnlyRootFilesystem: true
          allowPrivilegeEscalation: false
          capabilities:
            drop: [ALL]
        volumeMounts:
        - {name: metrics, mountPath: /metrics}
      volumes:
      - name: metrics
        emptyDir: {medium: Memory, sizeLimit: 1Mi}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: scraper}
spec:
  selector:
    matchLabels: {app: scraper}
  template:
    metadata:
      labels: {app: scraper}
    spec:
      terminationGracePeriodSeconds: 2
      containers:
      - name: scraper
        image: nginx:1
        command:
        - sh
        - -ec
        - |
          while true; do
            curl -sS --max-time 5 "$TARGET" || true
            sleep 10
          done
        env:
        - {name: TARGET, value: 'http://exporter:9100/metrics'}
