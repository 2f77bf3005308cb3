# source: https://github.com/llm-d/llm-d-model-service/issues/111
# cause: The Role names the resource serviceaccount, without the final s.
# check: logged manager 'serviceaccounts is forbidden'
# expect: has the resource "serviceaccount"
apiVersion: v1
kind: Namespace
metadata: {name: role-singular}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: manager}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: manager}
rules:
- apiGroups: ['']
  resources: [configmaps, serviceaccount]
  verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: manager}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: manager}
subjects: [{kind: ServiceAccount, name: manager, namespace: role-singular}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: manager}
spec:
  selector: {matchLabels: {app: manager}}
  template:
    metadata: {labels: {app: manager}}
    spec:
      serviceAccountName: manager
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
          until get /api/v1/namespaces/role-singular/serviceaccounts; do
            echo "E`date '+%m%d %T'`.000000 1 reflector.go:147] Failed to list *v1.ServiceAccount: `message`"
            exit 1
          done
          exec sleep 999999
