# A pod on each node, from which test.sh calls, and the further ways to e2e/manifests/web-app.yaml.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: probe}
spec:
  selector: {matchLabels: {app: probe}}
  template:
    metadata: {labels: {app: probe}}
    spec:
      containers:
        - name: probe
          image: nginx
          imagePullPolicy: Never
          resources: {limits: {cpu: 500m, memory: 64Mi}, requests: {cpu: 10m}}
          lifecycle: {preStop: {exec: {command: [touch, /machine/stopped]}}}
          volumeMounts: [{name: machine, mountPath: /machine}]
      volumes: [{name: machine, hostPath: {path: /var/lib/probe, type: DirectoryOrCreate}}]
---
apiVersion: v1
kind: Service
metadata: {name: node-port}
spec: {type: NodePort, selector: {app: web-app}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: balancer}
spec: {type: LoadBalancer, selector: {app: web-app}, ports: [{port: 8080, targetPort: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
    - host: web.test
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web-app-service, port: {number: 80}}}}]}
