# source: https://github.com/mvnpm/mvnpm/pull/41643
# cause: The heap size, -Xmx64m, is above the memory limit of 32Mi.
# check: shows pods OOMKilled
# expect: Xmx of 64 MiB
apiVersion: v1
kind: Namespace
metadata: {name: heap-over-limit}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: repository}
spec:
  selector: {matchLabels: {app: repository}}
  template:
    metadata: {labels: {app: repository}}
    spec:
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          heap=${JAVA_OPTS#-Xmx}
          exec dd if=/dev/zero of=/dev/null bs=${heap%m}M count=1
        env: [{name: JAVA_OPTS, value: -Xmx64m}]
        resources: {limits: {memory: 32Mi}}
