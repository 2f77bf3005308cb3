apiVersion: v1
kind: Pod
metadata: {name: tun}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: busybox
    imagePullPolicy: Never
    command: [sh, -c, 'mkdir -p /dev/net; mknod /dev/net/tun c 10 200; exec 3<>/dev/net/tun; echo opens; exec sleep 86400']
    securityContext: {capabilities: {add: [NET_ADMIN]}}
  - name: mounted
    image: busybox
    imagePullPolicy: Never
    command: [sh, -c, 'exec 3<>/dev/net/tun; echo opens; exec sleep 86400']
    securityContext: {capabilities: {add: [NET_ADMIN]}}
    volumeMounts: [{name: tun, mountPath: /dev/net/tun}]
  volumes: [{name: tun, hostPath: {path: /dev/net/tun, type: CharDevice}}]
