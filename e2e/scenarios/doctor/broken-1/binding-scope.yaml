# source: https://github.com/minio/operator/issues/366
# cause: The ClusterRole is bound by a RoleBinding, but the operator lists in all namespaces and needs a
# cause: ClusterRoleBinding.
# check: logged operator 'forbidden.*cluster scope'
# expect: add a ClusterRoleBinding
apiVersion: v1
kind: Namespace
metadata: {name: binding-scope}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: storage-operator}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: storage-operator}
rules: [{apiGroups: [''], resources: [services], verbs: [get, list, watch]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: storage-operator}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: storage-operator}
subjects: [{kind: ServiceAccount, name: storage-operator, namespace: binding-scope}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: operator}
spec:
  selector: {matchLabels: {app: operator}}
  template:
    metadata: {labels: {app: operator}}
    spec:
      serviceAccountName: storage-operator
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
          until get /api/v1/services; do
            echo "E`date '+%m%d %T'`.000000 1 reflector.go:147] Failed to list *v1.Service: `message`"
            sleep 30
          done
          exec sleep 999999
