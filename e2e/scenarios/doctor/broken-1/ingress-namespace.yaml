# source: https://github.com/MicrosoftDocs/azure-docs/pull/58015
# cause: The Ingress was created in another namespace than its Service hello, which is in hello-apps.
# step: k create namespace hello-apps
# step: k -n hello-apps create deployment hello --image=nginx:1
# step: k -n hello-apps expose deployment hello --port=80
# check: responds 500 /
# expect: exists in namespace hello-apps
apiVersion: v1
kind: Namespace
metadata: {name: ingress-namespace}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: hello}
spec:
  rules:
  - host: ingress-namespace.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend: {service: {name: hello, port: {number: 80}}}
