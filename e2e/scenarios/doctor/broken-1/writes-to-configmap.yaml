# source: https://github.com/kelseyhightower/consul-on-kubernetes/issues/28
# cause: The entrypoint changes a directory that is a ConfigMap volume, and those are always read-only.
# check: logged agent 'Read-only file system'
# expect: is always read-only
apiVersion: v1
kind: Namespace
metadata: {name: writes-to-configmap}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: conf}
data: {server.json: '{}'}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: agent}
spec:
  selector: {matchLabels: {app: agent}}
  template:
    metadata: {labels: {app: agent}}
    spec:
      volumes: [{name: conf, configMap: {name: conf}}]
      containers:
      - name: app
        image: busybox:1
        command: [sh, -c, chown nobody /agent/config && exec sleep 999999]
        volumeMounts: [{name: conf, mountPath: /agent/config}]
