# What k3s installs, as far as volumes.sh needs it.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: local-path
  annotations:
    objectset.rio.cattle.io/owner-gvk: k3s.cattle.io/v1, Kind=Addon
    objectset.rio.cattle.io/owner-name: local-storage
provisioner: rancher.io/local-path
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: traefik}
spec: {controller: traefik.io/ingress-controller}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: ingressroutes.traefik.io
  annotations: {meta.helm.sh/release-name: traefik-crd, meta.helm.sh/release-namespace: kube-system}
spec:
  group: traefik.io
  names: {kind: IngressRoute, plural: ingressroutes}
  scope: Namespaced
  versions:
    - name: v1alpha1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: middlewares.traefik.io
  annotations: {meta.helm.sh/release-name: traefik-crd, meta.helm.sh/release-namespace: kube-system}
spec:
  group: traefik.io
  names: {kind: Middleware, plural: middlewares}
  scope: Namespaced
  versions:
    - name: v1alpha1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
