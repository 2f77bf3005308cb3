# The Kubernetes project's examples of a device plugin, with two devices, and of a driver of claimed devices, with four.
apiVersion: v1
kind: ServiceAccount
metadata: {name: gpu, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: gpu}
rules:
- {apiGroups: [resource.k8s.io], resources: [resourceclaims], verbs: [get]}
- {apiGroups: [resource.k8s.io], resources: [resourceslices], verbs: [get, list, watch, create, update, patch, delete]}
- {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: gpu}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: gpu}
subjects:
- {kind: ServiceAccount, name: gpu, namespace: kube-system}
---
apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata: {name: gpu.example.com}
spec:
  selectors:
  - cel: {expression: "device.driver == 'gpu.example.com'"}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: devices, namespace: kube-system}
spec:
  selector: {matchLabels: {app: devices}}
  template:
    metadata: {labels: {app: devices}}
    spec:
      serviceAccountName: gpu
      containers:
      - name: plugin
        image: busybox
        imagePullPolicy: IfNotPresent
        command: [/programs/device-plugin]
        volumeMounts:
        - {name: programs, mountPath: /programs}
        - {name: sockets, mountPath: /var/lib/kubelet/device-plugins}
        - {name: tmp, mountPath: /tmp}
      - name: driver
        image: busybox
        imagePullPolicy: IfNotPresent
        command: [/programs/dra-driver]
        env:
        - {name: DRIVER_NAME, value: gpu.example.com}
        - {name: DEVICE_PROFILE, value: gpu}
        - {name: CDI_ROOT, value: /var/run/cdi}
        - {name: NUM_DEVICES, value: "4"}
        - {name: HEALTHCHECK_PORT, value: "-1"}
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
        volumeMounts:
        - {name: programs, mountPath: /programs}
        - {name: registry, mountPath: /var/lib/kubelet/plugins_registry}
        - {name: plugins, mountPath: /var/lib/kubelet/plugins}
        - {name: cdi, mountPath: /var/run/cdi}
      volumes:
      - {name: programs, hostPath: {path: /root}}
      - {name: sockets, hostPath: {path: /var/lib/kubelet/device-plugins}}
      - {name: registry, hostPath: {path: /var/lib/kubelet/plugins_registry}}
      - {name: plugins, hostPath: {path: /var/lib/kubelet/plugins}}
      - {name: cdi, hostPath: {path: /var/run/cdi, type: DirectoryOrCreate}}
      - {name: tmp, hostPath: {path: /tmp}}
