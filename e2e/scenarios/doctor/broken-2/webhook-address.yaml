# source: https://github.com/k8s-at-home/charts/issues/1381
# cause: A mutating webhook names a Service that does not exist, so no pod can be created.
# step: k scale deploy/terminal --replicas=1
# check: shows rs 'failed calling webhook'
# expect: its Service .* does not exist
apiVersion: v1
kind: Namespace
metadata: {name: webhook-address}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: webhook}
spec:
  selector:
    matchLabels: {app: webhook}
  template:
    metadata:
      labels: {app: webhook}
    spec:
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 8080}
        command: [httpd, -f, -p, '8080', -h, /www]
---
apiVersion: v1
kind: Service
metadata: {name: pod-gateway-webhook}
spec:
  selector: {app: webhook}
  ports:
  - {port: 8080, targetPort: 8080}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: webhook-address}
webhooks:
- name: pod-gateway.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  timeoutSeconds: 5
  namespaceSelector:
    matchLabels: {kubernetes.io/metadata.name: webhook-address}
  objectSelector:
    matchLabels: {app: terminal}
  rules:
  - apiGroups: ['']
    apiVersions: [v1]
    operations: [CREATE]
    resources: [pods]
  clientConfig:
    service: {namespace: webhook-address, name: vpn-gateway-pod-gateway-webhook, port: 8080}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: terminal}
spec:
  replicas: 0
  selector:
    matchLabels: {app: terminal}
  template:
    metadata:
      labels: {app: terminal}
    spec:
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          exec sleep 999999
