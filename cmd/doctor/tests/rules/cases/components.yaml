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
- name: an agent of an earlier release
  objects: [*disabled, *cilium, *config, Node: {}]
  findings: [component-duplicate Node .. --disable-kube-proxy --disable-network-policy]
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
