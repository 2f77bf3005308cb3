# healthy: An init container fills in a template. The application does not mount the ConfigMap.
# check: ready
apiVersion: v1
kind: Namespace
metadata: {name: rendered-config}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: portal}
data:
  index.html: |
    api=http://${API_HOST}:8080
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: portal}
spec:
  selector:
    matchLabels: {app: portal}
  template:
    metadata:
      labels: {app: portal}
    spec:
      volumes:
      - name: config
        configMap: {name: portal}
      - name: data
        emptyDir: {}
      initContainers:
      - name: render
        image: busybox:1
        volumeMounts:
        - {name: config, mountPath: /templates}
        - {name: data, mountPath: /out}
        command:
        - sh
        - -c
        - |
          sed 's/${API_HOST}/portal/' /templates/index.html >/out/index.html
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 8080}
        volumeMounts:
        - {name: data, mountPath: /www}
        readinessProbe:
          httpGet: {path: /, port: 8080}
        command: [httpd, -f, -p, '8080', -h, /www]
---
apiVersion: v1
kind: Service
metadata: {name: portal}
spec:
  selector: {app: portal}
  ports:
  - {port: 8080, targetPort: 8080}
