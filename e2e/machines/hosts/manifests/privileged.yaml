apiVersion: v1
kind: Pod
metadata: {name: privileged}
spec:
  terminationGracePeriodSeconds: 0
  hostNetwork: true
  containers:
  - name: main
    image: busybox
    imagePullPolicy: Never
    command: [sh, -c, 'mount -t tmpfs tmpfs /tmp && echo mounted; exec sleep 86400']
    securityContext: {privileged: true}
