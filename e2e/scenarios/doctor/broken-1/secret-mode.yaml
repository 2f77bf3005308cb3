# source: https://github.com/kubernetes/website/issues/38362
# cause: The Secret's files belong to root with mode 0400, and the pod runs as user 65532 without fsGroup.
# check: logged signer 'permission denied'
# expect: mode 0400
apiVersion: v1
kind: Namespace
metadata: {name: secret-mode}
---
apiVersion: v1
kind: Secret
metadata: {name: keys}
stringData: {signing.key: example}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: signer}
spec:
  selector: {matchLabels: {app: signer}}
  template:
    metadata: {labels: {app: signer}}
    spec:
      securityContext: {runAsUser: 65532, runAsGroup: 65532}
      volumes: [{name: keys, secret: {secretName: keys, defaultMode: 256}}]
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          if ! cat /etc/keys/signing.key >/dev/null 2>&1; then
            echo "failed to load key: open /etc/keys/signing.key: permission denied"
            exit 1
          fi
          exec sleep 999999
        volumeMounts: [{name: keys, mountPath: /etc/keys}]
