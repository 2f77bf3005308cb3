# source: https://github.com/openfga/helm-charts/issues/211
# cause: The init container waits for the Job openfga-migrate, a post-install hook that is never created.
# check: k logs deploy/openfga -c wait-for-migration | grep NotFound
apiVersion: v1
kind: Namespace
metadata: {name: awaited-job}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: openfga}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: openfga}
rules:
- apiGroups: [batch]
  resources: [jobs]
  verbs: [get, list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: openfga}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: openfga}
subjects:
- {kind: ServiceAccount, name: openfga, namespace: awaited-job}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: openfga}
spec:
  selector:
    matchLabels: {app: openfga}
  template:
    metadata:
      labels: {app: openfga}
    spec:
      serviceAccountName: openfga
      initContainers:
      - name: wait-for-migration
        image: nginx:1
        args: [job, openfga-migrate]
        command:
        - sh
        - -c
        - |
          sa=/var/run/secrets/kubernetes.io/serviceaccount
          status() {
            curl -s -m 5 -o /dev/null -w '%{http_code}' --cacert $sa/ca.crt \
              -H "Authorization: Bearer `cat $sa/token`" "https://$KUBERNETES_SERVICE_HOST$1"
          }
          case `status /apis/batch/v1/namespaces/awaited-job/jobs/$1` in
            200) exit 0 ;;
            404) echo "Error from server (NotFound): jobs.batch \"$1\" not found" ;;
          esac
          exit 1
      containers:
      - name: app
        image: busybox:1
        ports:
        - {containerPort: 8080}
        command: [httpd, -f, -p, '8080', -h, /www]
