# Base objects besides the golden cases: kinds that those lack, and fields that refer to distant fields, which the
# search for a valid value does not find.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: t}
value: 1
---
apiVersion: v1
kind: Pod
# No selector matches it: a Job would adopt it, and then delete either this pod or its own.
metadata: {name: t, labels: {a: pod}}
spec:
  automountServiceAccountToken: false
  containers:
    - name: c
      image: nginx
      env: [{name: A, valueFrom: {fileKeyRef: {volumeName: a, path: a, key: A}}}]
      resources: {limits: {cpu: 500m}, claims: [{name: a}]}
      volumeMounts: [{name: a, mountPath: /a}]
      volumeDevices: [{name: b, devicePath: /b}]
  resources: {requests: {cpu: 500m}}
  resourceClaims: [{name: a, resourceClaimName: a}]
  volumes: [{name: a, emptyDir: {}}, {name: b, persistentVolumeClaim: {claimName: b}}]
status:
  qosClass: Burstable
  hostIP: 10.0.0.1
  hostIPs: [{ip: 10.0.0.1}]
  resourceClaimStatuses: [{name: a, resourceClaimName: a}]
---
apiVersion: v1
kind: Service
metadata: {name: t}
spec: {type: LoadBalancer, loadBalancerClass: a.b/c, ports: [{port: 81}], loadBalancerSourceRanges: [10.0.0.0/8]}
status: {loadBalancer: {ingress: [{ip: 10.0.0.1}]}}
---
apiVersion: v1
kind: Event
metadata: {name: t}
involvedObject: {kind: Pod, name: a, namespace: differential}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: t}
spec: {accessModes: [ReadWriteOnce], storageClassName: absent, resources: {requests: {storage: 1Gi}}}
status: {allocatedResources: {storage: 1Gi}, allocatedResourceStatuses: {storage: NodeResizePending}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: t}
spec:
  maxReplicas: 3
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: a}
  metrics:
    - type: ContainerResource
      containerResource: {name: cpu, container: c, target: {type: Utilization, averageUtilization: 1}}
    - {type: Pods, pods: {metric: {name: a}, target: {type: AverageValue, averageValue: "1"}}}
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaim
metadata: {name: t}
spec: {devices: {requests: [{name: a, exactly: {deviceClassName: a}}]}}
status:
  allocation: {devices: {results: [{request: a, driver: a, pool: a, device: a}]}}
  devices: [{driver: a, pool: a, device: a}]
  reservedFor: [{resource: pods, name: a, uid: a}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: t}
spec:
  replicas: 0
  selector: {matchLabels: {a: b}}
  template:
    metadata: {labels: {a: b}}
    spec:
      containers: [{name: c, image: nginx}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
