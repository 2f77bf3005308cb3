# healthy: An egress policy deliberately blocks the program's usage reports.
# warns: ^network-policy
# check: ready && logged wiki skipped
apiVersion: v1
kind: Namespace
metadata: {name: blocked-telemetry}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: only-dns}
spec:
  podSelector: {matchLabels: {app: wiki}}
  policyTypes: [Egress]
  egress: [{ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]}]
---
apiVersion: v1
kind: Service
metadata: {name: usage}
spec: {selector: {app: usage}, ports: [{port: 8080, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: usage}
spec:
  selector: {matchLabels: {app: usage}}
  template:
    metadata: {labels: {app: usage}}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports: [{containerPort: 8080}]
        command: [httpd, -f, -p, '8080', -h, /www]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: wiki}
spec:
  selector: {matchLabels: {app: wiki}}
  template:
    metadata: {labels: {app: wiki}}
    spec:
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          httpd -p 3000 -h /www
          while sleep 20; do
            nc -w 3 usage 8080 </dev/null 2>/dev/null || echo 'usage report skipped: i/o timeout'
          done
        readinessProbe: {httpGet: {path: /, port: 3000}}
