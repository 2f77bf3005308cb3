apiVersion: v1
kind: Pod
metadata: {name: HANDLER}
spec:
  runtimeClassName: HANDLER
  terminationGracePeriodSeconds: 0
  restartPolicy: Never
  containers:
  - name: main
    image: busybox
    imagePullPolicy: Never
    command: [sh, -c, 'cat /proc/self/attr/current; until [ -e /tmp/allocate ]; do sleep 1; done; exec dd if=/dev/zero of=/dev/null bs=128M count=1']
    env: [{name: NVIDIA_VISIBLE_DEVICES, value: all}]
    resources: {limits: {memory: 64Mi}}
