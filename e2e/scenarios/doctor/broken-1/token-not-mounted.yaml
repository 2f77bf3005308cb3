# source: https://github.com/owncloud/ocis-charts/issues/274
# cause: The ServiceAccount has automountServiceAccountToken: false, and the program needs the token.
# check: logged registry 'no such file'
# expect: automountServiceAccountToken
apiVersion: v1
kind: Namespace
metadata: {name: token-not-mounted}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: registry}
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: registry}
spec:
  selector: {matchLabels: {app: registry}}
  template:
    metadata: {labels: {app: registry}}
    spec:
      serviceAccountName: registry
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          token=/var/run/secrets/kubernetes.io/serviceaccount/token
          if ! [ -r $token ]; then
            echo "{\"level\":\"fatal\",\"error\":\"open $token: no such file or directory\"}"
            exit 1
          fi
          exec sleep 999999
