# healthy: Only the active member reports ready, so that the Service sends nothing to the standby.
# check: responds 200 / && logged vault standby
apiVersion: v1
kind: Namespace
metadata: {name: standby-unready}
---
apiVersion: v1
kind: Service
metadata: {name: vault}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: vault}
  ports:
  - {port: 8200, targetPort: 8200}
---
apiVersion: v1
kind: Service
metadata: {name: active}
spec:
  selector: {app: vault}
  ports:
  - {port: 8200, targetPort: 8200}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: vault}
spec:
  rules:
  - host: standby-unready.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: active
            port: {number: 8200}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: vault}
spec:
  serviceName: vault
  replicas: 2
  podManagementPolicy: Parallel
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {app: vault}
  template:
    metadata:
      labels: {app: vault}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 8200}
        readinessProbe:
          httpGet: {path: /leader, port: 8200}
        command:
        - sh
        - -c
        - |
          case $HOSTNAME in *-0) touch /www/leader ;; *) echo "[INFO] core: entering standby mode" ;; esac
          exec httpd -f -p 8200 -h /www
