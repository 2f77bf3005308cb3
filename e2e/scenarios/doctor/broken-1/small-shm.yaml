# source: https://github.com/timescale/helm-charts/pull/131
# cause: The program needs more than the default 64 MiB of /dev/shm, and no memory emptyDir is mounted there.
# check: logged analytics 'No space left'
# expect: /dev/shm has only
apiVersion: v1
kind: Namespace
metadata: {name: small-shm}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: analytics}
spec:
  selector: {matchLabels: {app: analytics}}
  template:
    metadata: {labels: {app: analytics}}
    spec:
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          if ! fallocate -l 134217728 /dev/shm/PostgreSQL.1 2>/dev/null; then
            echo "ERROR:  could not resize shared memory segment \"/PostgreSQL.1\": No space left on device"
            exit 1
          fi
          exec sleep 999999
