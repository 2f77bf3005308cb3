- name: Cilium beside the built-in components
  objects:
  - Namespace: {metadata: {name: kube-system}}
  - &cilium {DaemonSet: {spec: {template: {spec: {hostNetwork: true, containers: [{image: "cilium/cilium:v1"}]}}}}}
  - &config {ConfigMap: {metadata: {name: cilium-config}, data: {kube-proxy-replacement: "true"}}}
  - NetworkPolicy: {}
  findings: [component-duplicate DaemonSet, component-duplicate DaemonSet]
- name: Cilium in their place
  objects:
  - &disabled
    Namespace:
      metadata: {name: kube-system, annotations: &list {minik8s.io/disabled-components: "kube-proxy,network-policy"}}
  - *cilium
  - *config
  - NetworkPolicy: {}
  - Node: {metadata: {annotations: *list}}
- name: no replacement
  objects: [*disabled, NetworkPolicy: {}]
  findings: [component-missing, component-missing]
- name: the replacement may be hidden
  objects: [*disabled, NetworkPolicy: {}]
  forbidden: [DaemonSet]
- name: no DNS
  objects: [Namespace: {metadata: {name: kube-system, annotations: {minik8s.io/disabled-components: dns}}}]
  findings: [component-missing .. without --disable-dns]
- name: a Service that was left to MetalLB
  objects: [Pod: {}, Service: {status: {conditions: [{type: minik8s.io/Yielded, status: "True"}]}}]
  findings: [component-duplicate Service .. Two load balancers]
- name: the usual DNS rule under a CNI plugin
  objects:
  - *disabled
  - *cilium
  - *config
  - Pod: {}
  - NetworkPolicy:
      spec:
        policyTypes: [Egress]
        egress: [to: [{namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}]]
  findings: [egress-dns .. no pod selector matches]
- name: an event from before the load balancer was disabled
  objects:
  - &optional
    Namespace:
      metadata:
        name: kube-system
        annotations: {minik8s.io/disabled-components: "load-balancer,local-storage,metrics-api"}
  - Pod: {}
  - Service: {spec: {type: LoadBalancer}}
  - Event: {involvedObject: {kind: Service}, reason: SyncLoadBalancerFailed, message: the port is in use}
  findings: [load-balancer-pending .. is disabled .. !in use]
- name: a claim without a class and without local storage
  objects: [*optional, PersistentVolumeClaim: {spec: {storageClassName: ""}}]
  findings: [claim-unbound .. --disable-local-storage]
- name: a claim of the disabled class
  objects: [*optional, PersistentVolumeClaim: {spec: {storageClassName: local}}]
  findings: [storage-class-missing .. --disable-local-storage]
- name: an autoscaler without the metrics API
  objects:
  - *optional
  - &autoscaler
    HorizontalPodAutoscaler:
      status: {conditions: [{type: ScalingActive, status: "False", reason: FailedGetResourceMetric}]}
  findings: [autoscaler .. --disable-metrics-api]
- name: an autoscaler with another metrics server
  objects: [*optional, *autoscaler, APIService: {metadata: {name: v1beta1.metrics.k8s.io}}]
  findings: [autoscaler .. !disabled]
