# healthy: The program reads its ConfigMap through the API, and finds no ConfigMap for its optional profile.
# check: ready && logged orders 'Loaded orders'
apiVersion: v1
kind: Namespace
metadata: {name: config-through-api}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: orders}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: orders}
rules:
- apiGroups: ['']
  resources: [configmaps]
  verbs: [get, list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: orders}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: orders}
subjects:
- {kind: ServiceAccount, name: orders, namespace: config-through-api}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: orders}
data:
  application.yaml: |
    pageSize: 20
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: orders}
spec:
  selector:
    matchLabels: {app: orders}
  template:
    metadata:
      labels: {app: orders}
    spec:
      serviceAccountName: orders
      containers:
      - name: app
        image: nginx:1
        command:
        - sh
        - -c
        - |
          sa=/var/run/secrets/kubernetes.io/serviceaccount
          status() {
            curl -s -m 5 -o /dev/null -w '%{http_code}' --cacert $sa/ca.crt \
              -H "Authorization: Bearer `cat $sa/token`" "https://$KUBERNETES_SERVICE_HOST$1"
          }
          while :; do
            for name in orders orders-prod; do
              case `status /api/v1/namespaces/config-through-api/configmaps/$name` in
                200) echo "INFO Loaded $name" ;;
                404) echo "WARN configmaps \"$name\" not found, ignoring" ;;
              esac
            done
            sleep 45
          done
