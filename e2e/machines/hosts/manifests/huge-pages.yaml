apiVersion: v1
kind: Pod
metadata: {name: huge-pages}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: busybox
    imagePullPolicy: Never
    command: [sh, -c]
    args:
    - |
      cat /sys/fs/cgroup/hugetlb.2MB.max
      fallocate -l 4194304 /pages/within && echo allocated
      fallocate -l 2097152 /pages/beyond 2>/dev/null || echo refused
      exec sleep 86400
    resources: {limits: {hugepages-2Mi: 4Mi, memory: 32Mi}}
    volumeMounts: [{name: pages, mountPath: /pages}]
  volumes: [{name: pages, emptyDir: {medium: HugePages}}]
