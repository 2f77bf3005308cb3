# source: https://github.com/vmware-archive/kubewatch/issues/95
# cause: The pod lacks serviceAccountName: watcher, so it runs as default, which has no permissions.
# check: logged watcher 'pods is forbidden'
# expect: set serviceAccountName
apiVersion: v1
kind: Namespace
metadata: {name: account-not-set}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: watcher}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: watcher}
rules: [{apiGroups: [''], resources: [pods], verbs: [get, list, watch]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: watcher}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: watcher}
subjects: [{kind: ServiceAccount, name: watcher, namespace: account-not-set}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: watcher}
spec:
  selector: {matchLabels: {app: watcher}}
  template:
    metadata: {labels: {app: watcher}}
    spec:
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
          until get /api/v1/namespaces/account-not-set/pods; do
            echo "E`date '+%m%d %T'`.000000 1 reflector.go:147] Failed to list *v1.Pod: `message`"
            sleep 30
          done
          exec sleep 999999
