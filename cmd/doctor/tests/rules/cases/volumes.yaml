- name: a claim for a static volume got the default class
  objects: [PersistentVolume: {}, PersistentVolumeClaim: {spec: {volumeName: web}}]
  findings: [claim-unbound .. storageClassName "" .. field=spec.storageClassName .. !suspected]
- name: a static volume that is too small needs no StorageClass
  objects:
  - &static {PersistentVolume: {spec: {storageClassName: web, capacity: {storage: 1G}}}}
  - PersistentVolumeClaim: {spec: {resources: &request {requests: {storage: 1Gi}}}}
  findings: [claim-unbound .. too small .. 1Gi]
- name: other access modes
  objects: [*static, PersistentVolumeClaim: {spec: {accessModes: [ReadWriteMany]}}]
  findings: [field=spec.accessModes]
- name: other labels
  objects: [*static, PersistentVolumeClaim: {spec: {selector: {matchLabels: {a: b}}}}]
  findings: [selector is a=b]
- name: a released volume
  objects:
  - PersistentVolume:
      spec: {storageClassName: web, claimRef: {namespace: shop, name: web, uid: old}}
      status: {phase: Released}
  - PersistentVolumeClaim: {}
  findings: [is Released .. edit persistentvolume/web]
- name: an in-tree provisioner
  objects:
  - StorageClass: {}
  - PersistentVolumeClaim: {metadata: {annotations: {volume.kubernetes.io/storage-provisioner: kubernetes.io/aws-ebs}}}
  findings: [claim-unbound .. use a CSI driver]
- name: a nodeName bypasses the scheduler
  objects:
  - StorageClass: {}
  - PersistentVolumeClaim: {}
  - Pod: {spec: {volumes: [persistentVolumeClaim: {claimName: web}]}}
    state: {state: {waiting: {reason: ContainerCreating}}}
  findings: [claim-unbound Pod .. field=spec.nodeName]
- name: a new volume in place of the prepared one
  objects:
  - &provisioned {PersistentVolume: {metadata: {annotations: {pv.kubernetes.io/provisioned-by: disk}}}}
  - &bound {PersistentVolumeClaim: {spec: {volumeName: web}, status: {phase: Bound}}}
  - PersistentVolume: {metadata: {name: web-pv}, status: {phase: Available}}
  findings: [Warning claim-volume .. "web-pv" .. storageClassName]
- name: a spare volume
  objects: [*provisioned, *bound, PersistentVolume: {metadata: {name: spare}, status: {phase: Available}}]
- name: a volume that nothing can expand
  objects:
  - *static
  - &grown {PersistentVolumeClaim: {spec: {volumeName: web, resources: *request}, status: {phase: Bound}}}
  findings: [claim-volume .. cannot be expanded]
- name: a volume that its driver is expanding
  objects: [PersistentVolume: {spec: {csi: {}}}, *grown]
- name: a deleted volume that is still bound
  objects:
  - *bound
  - PersistentVolume:
      metadata: {deletionTimestamp: 9s ago}
      spec: {claimRef: {namespace: shop, name: web}}
      status: {phase: Bound}
  findings: [finalizer-stuck .. claim shop/web]
- name: a claim that no container mounts
  objects: [*provisioned, *bound, Pod: &user {spec: {volumes: [{name: data, persistentVolumeClaim: {claimName: web}}]}}]
  findings: [Warning claim-volume Pod .. No container mounts]
- name: a claim as a block device
  objects: [*provisioned, *bound, {Pod: *user, container: {volumeDevices: [name: data]}}]
- name: an inline volume of a driver without a CSIDriver
  objects: [Pod: {spec: {volumes: [{name: v, csi: {driver: d}}]}, status: {phase: Running}}]
  findings: [Warning volume-refused .. "Ephemeral" not supported]
- name: two pods with a ReadWriteOncePod volume
  objects:
  - PersistentVolume: {spec: {accessModes: [ReadWriteOncePod]}}
  - PersistentVolumeClaim: {spec: {volumeName: web}, status: {phase: Bound}}
  - Pod: {spec: &writer {volumes: [{name: v, persistentVolumeClaim: {claimName: web}}]}, status: {phase: Running}}
  - Pod: {metadata: {name: second}, spec: *writer, status: {phase: Running}}
  findings: [Warning volume-refused .. ReadWriteOncePod, Warning claim-volume]
