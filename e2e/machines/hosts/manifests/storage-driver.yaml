apiVersion: v1
kind: Pod
metadata: {name: storage-driver}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: busybox
    imagePullPolicy: Never
    command: [sh, -c, 'mkdir -p /var/lib/kubelet/plugins/e2e && mount -t tmpfs e2e-volume /var/lib/kubelet/plugins/e2e && exec sleep 86400']
    securityContext: {privileged: true}
    volumeMounts:
    - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
    - {name: dev, mountPath: /dev}
    - {name: sys, mountPath: /sys}
  volumes:
  - {name: kubelet, hostPath: {path: /var/lib/kubelet}}
  - {name: dev, hostPath: {path: /dev}}
  - {name: sys, hostPath: {path: /sys}}
