apiVersion: apps/v1
kind: StatefulSet
metadata: {name: mariadb}
spec:
  selector: {matchLabels: {app: mariadb}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  template:
    metadata: {labels: {app: mariadb}}
    spec:
      securityContext: {runAsUser: 1001, fsGroup: 1001, seccompProfile: {type: RuntimeDefault}}
      volumes: [{name: scratch, emptyDir: {}}]
      containers:
      - name: main
        image: debian:test
        command:
        - sh
        - -ec
        - |
          test -d /var/lib/mysql/mysql || mariadb-install-db --auth-root-authentication-method=normal
          exec mariadbd
        securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        readinessProbe: {exec: {command: [mariadb-admin, -uroot, status]}, periodSeconds: 2, timeoutSeconds: 30}
        volumeMounts:
        - {name: data, mountPath: /var/lib/mysql}
        - {name: scratch, mountPath: /tmp, subPath: tmp}
        - {name: scratch, mountPath: /run/mysqld, subPath: run}
---
apiVersion: v1
kind: Pod
metadata: {name: jvm}
spec:
  restartPolicy: Never
  containers:
  - name: main
    image: debian:test
    command: [java, -XshowSettings:system, -version]
    resources: {limits: {cpu: "1", memory: 256Mi}}
---
apiVersion: v1
kind: Pod
metadata: {name: fuse}
spec:
  restartPolicy: Never
  volumes: [{name: shared, emptyDir: {}}]
  initContainers:
  - name: mounter
    image: debian:test
    restartPolicy: Always
    command: [bindfs, -f, /usr/lib, /shared]
    securityContext: {privileged: true}
    startupProbe: {exec: {command: [test, -e, /shared/os-release]}, periodSeconds: 2, failureThreshold: 60}
    volumeMounts: [{name: shared, mountPath: /shared, mountPropagation: Bidirectional}]
  containers:
  - name: main
    image: debian:test
    command: [cat, /shared/os-release]
    volumeMounts: [{name: shared, mountPath: /shared, mountPropagation: HostToContainer}]
