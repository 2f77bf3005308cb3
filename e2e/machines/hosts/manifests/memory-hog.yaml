apiVersion: v1
kind: Pod
metadata: {name: memory-hog}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: busybox
    imagePullPolicy: Never
    command: [sh, -c, 'while true; do dd if=/dev/zero bs=32M count=1 | sleep 86400 & sleep 0.2; done']
  restartPolicy: Never
  tolerations: [{key: node.kubernetes.io/memory-pressure, operator: Exists}]
