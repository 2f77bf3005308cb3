# source: https://github.com/onedr0p/home-ops/issues/4951
# cause: The subPath is config.yaml, but the ConfigMap's key is config.yml, so an empty directory is mounted.
# check: logged recorder IsADirectoryError
# expect: subPath "config.yaml" is not in
apiVersion: v1
kind: Namespace
metadata: {name: subpath-typo}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: conf}
data: {config.yml: 'cameras: {}'}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: recorder}
spec:
  selector: {matchLabels: {app: recorder}}
  template:
    metadata: {labels: {app: recorder}}
    spec:
      volumes: [{name: conf, configMap: {name: conf}}]
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          if ! cat /config/config.yml 2>/dev/null; then
            echo "Traceback (most recent call last):"
            echo "  File \"/opt/recorder/config.py\", line 18, in <module>"
            echo "IsADirectoryError: [Errno 21] Is a directory: '/config/config.yml'"
            exit 1
          fi
          exec sleep 999999
        volumeMounts: [{name: conf, mountPath: /config/config.yml, subPath: config.yaml}]
