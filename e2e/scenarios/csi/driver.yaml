# The driver, and what makes it known to the cluster: programs of the Kubernetes project, as every driver has them beside it.
# run.sh puts directories in the places of PROGRAMS and VOLUMES, and gives the account the roles that those programs come with.
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: dir.example.com}
spec: {attachRequired: true, podInfoOnMount: true, fsGroupPolicy: File}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: dir}
provisioner: dir.example.com
allowVolumeExpansion: true
volumeBindingMode: WaitForFirstConsumer
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: dir, namespace: kube-system}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata: {name: dir}
driver: dir.example.com
deletionPolicy: Delete
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: dir, namespace: kube-system}
spec:
  selector: {matchLabels: {app: dir}}
  template:
    metadata: {labels: {app: dir}}
    spec:
      serviceAccountName: dir
      terminationGracePeriodSeconds: 1
      containers:
      - name: driver
        image: busybox
        imagePullPolicy: IfNotPresent
        command: [/programs/driver, --socket=/csi/csi.sock, --node=$(NODE), --data=/data]
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        securityContext: {privileged: true}
        volumeMounts:
        - {name: programs, mountPath: /programs}
        - {name: socket, mountPath: /csi}
        - {name: data, mountPath: /data}
        - {name: plugins, mountPath: /var/lib/kubelet/plugins, mountPropagation: Bidirectional}
        - {name: pods, mountPath: /var/lib/kubelet/pods, mountPropagation: Bidirectional}
      - name: registrar
        image: busybox
        imagePullPolicy: IfNotPresent
        command: [/programs/csi-node-driver-registrar, --csi-address=/csi/csi.sock, --kubelet-registration-path=/var/lib/kubelet/plugins/dir/csi.sock]
        volumeMounts: [{name: programs, mountPath: /programs}, {name: socket, mountPath: /csi}, {name: registration, mountPath: /registration}]
      - name: provisioner
        image: busybox
        imagePullPolicy: IfNotPresent
        command: [/programs/csi-provisioner, --csi-address=/csi/csi.sock, --feature-gates=Topology=true]
        volumeMounts: [{name: programs, mountPath: /programs}, {name: socket, mountPath: /csi}]
      - name: attacher
        image: busybox
        imagePullPolicy: IfNotPresent
        command: [/programs/csi-attacher, --csi-address=/csi/csi.sock]
        volumeMounts: [{name: programs, mountPath: /programs}, {name: socket, mountPath: /csi}]
      - name: resizer
        image: busybox
        imagePullPolicy: IfNotPresent
        command: [/programs/csi-resizer, --csi-address=/csi/csi.sock]
        volumeMounts: [{name: programs, mountPath: /programs}, {name: socket, mountPath: /csi}]
      - name: snapshotter
        image: busybox
        imagePullPolicy: IfNotPresent
        command: [/programs/csi-snapshotter, --csi-address=/csi/csi.sock]
        volumeMounts: [{name: programs, mountPath: /programs}, {name: socket, mountPath: /csi}]
      volumes:
      - {name: programs, hostPath: {path: PROGRAMS, type: Directory}}
      - {name: socket, hostPath: {path: /var/lib/kubelet/plugins/dir, type: DirectoryOrCreate}}
      - {name: plugins, hostPath: {path: /var/lib/kubelet/plugins, type: Directory}}
      - {name: pods, hostPath: {path: /var/lib/kubelet/pods, type: DirectoryOrCreate}}
      - {name: registration, hostPath: {path: /var/lib/kubelet/plugins_registry, type: Directory}}
      - {name: data, hostPath: {path: VOLUMES, type: DirectoryOrCreate}}
