# healthy: The controller tries to list in all namespaces, is refused, and uses its own.
# warns: ^request-denied
# check: ready && logged reloader 'watching one'
apiVersion: v1
kind: Namespace
metadata: {name: permission-fallback}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: reloader}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: reloader}
rules: [{apiGroups: [''], resources: [configmaps], verbs: [get, list, watch]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: reloader}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: reloader}
subjects: [{kind: ServiceAccount, name: reloader, namespace: permission-fallback}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: reloader}
spec:
  selector: {matchLabels: {app: reloader}}
  template:
    metadata: {labels: {app: reloader}}
    spec:
      serviceAccountName: reloader
      containers:
      - name: app
        image: nginx:1
        command:
        - sh
        - -c
        - |
          sa=/var/run/secrets/kubernetes.io/serviceaccount
          get() {
            curl -s -m 5 --fail-with-body -o /tmp/body --cacert $sa/ca.crt \
              -H "Authorization: Bearer `cat $sa/token`" "https://$KUBERNETES_SERVICE_HOST$1"
          }
          message() { sed -n 's/\\"/~/g; s/.*"message": *"\([^"]*\)".*/\1/p' /tmp/body | tr '~' '"'; }
          get /api/v1/configmaps || echo "WARN `message`"
          get /api/v1/namespaces/permission-fallback/configmaps || exit 1
          echo INFO watching one namespace
          exec sleep 999999
