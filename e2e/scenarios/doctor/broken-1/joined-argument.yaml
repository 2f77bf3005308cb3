# source: https://github.com/argoproj/argo-helm/pull/937
# cause: A flag and its value are one element of args.
# check: logged updater 'unknown flag'
# expect: are one argument
apiVersion: v1
kind: Namespace
metadata: {name: joined-argument}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: program}
data:
  updater: |
    #!/bin/sh
    if ! [ "$2" = --commit-email ]; then
      echo "Error: unknown flag: $2"
      echo "Usage:"
      echo "  updater run [flags]"
      echo "Flags:"
      echo "      --commit-email string   address for commits"
      echo "  -h, --help                  help for run"
      exit 1
    fi
    exec sleep 999999
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: updater}
spec:
  selector: {matchLabels: {app: updater}}
  template:
    metadata: {labels: {app: updater}}
    spec:
      volumes: [{name: program, configMap: {name: program, defaultMode: 493}}]
      containers:
      - name: app
        image: busybox:1
        volumeMounts: [{name: program, mountPath: /opt/bin}]
        command: [/opt/bin/updater]
        args: [run, --commit-email bot@example.com]
