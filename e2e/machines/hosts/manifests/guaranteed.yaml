apiVersion: v1
kind: Pod
metadata: {name: guaranteed}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: busybox
    imagePullPolicy: Never
    command: [sh, -c, 'cat /proc/self/attr/current; exec sleep 86400']
    resources: {limits: {cpu: 500m, memory: 32Mi}}
