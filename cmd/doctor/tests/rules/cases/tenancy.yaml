- name: a host of another namespace
  forbidden: [Service]
  objects:
  - &owned
    IngressClass:
      metadata: {name: minik8s, annotations: {minik8s.io/host-owners: '{"bank": ["bank.test", "_"]}'}}
      spec: {controller: minik8s.io/ingress}
  - &bank {Ingress: {spec: {rules: [host: bank.test]}}}
  findings: [Error host-conflict Ingress .. bank.test belongs to the namespace bank .. minik8s.io/shared-hosts]
- name: no host, as in another namespace
  forbidden: [Service]
  objects: [*owned, Ingress: {}]
  findings: [Error host-conflict .. names no host]
- name: a rule without a host beside a free host
  forbidden: [Service]
  objects: [*owned, Ingress: {spec: {rules: [host: shop.test, {}]}}]
  findings: [Error host-conflict .. names no host]
- name: a default backend beside a free host
  forbidden: [Service]
  objects: [*owned, Ingress: {spec: {rules: [host: shop.test], defaultBackend: {service: {name: web}}}}]
- name: a host conflict, for a user who cannot read the class
  forbidden: [Service, IngressClass]
  objects: [*bank, Event: {involvedObject: {kind: Ingress}, reason: HostConflict, message: not served}]
  findings: [Error host-conflict .. not served]
- name: hosts that an upgrade has shared
  forbidden: [Service]
  objects:
  - IngressClass:
      metadata:
        name: minik8s
        annotations:
          minik8s.io/host-owners: '{}'
          minik8s.io/shared-hosts: bank.test
          minik8s.io/certificate-namespaces: certs
      spec: {controller: minik8s.io/ingress}
  - *bank
  findings: [Warning host-shared IngressClass .. hosts bank.test, Warning host-shared .. certificates from certs]
- name: hosts that are shared on purpose
  objects:
  - IngressClass:
      metadata: {name: minik8s, annotations: {minik8s.io/shared-hosts: bank.test, minik8s.io/doctor-mute: host-shared}}
      spec: {controller: minik8s.io/ingress}
- name: a refused external IP
  objects:
  - Pod: {}
  - Service:
      spec: {externalIPs: [192.0.2.1]}
      status: {conditions: [{type: minik8s.io/PortsGranted, status: "False"}]}
  - Event: {involvedObject: {kind: Service}, reason: ExternalIPRefused, message: port TCP/80 is in use}
  findings: [Error external-ip-refused .. TCP/80 is in use]
- name: a node port that another namespace has
  objects:
  - Pod: {}
  - Service: {spec: {ports: [{port: 80, protocol: TCP, nodePort: 30080}]}}
  - &taken {Event: {involvedObject: {kind: Service}, reason: NodePortConflict, message: port TCP/30080 is in use}}
  findings: [Warning node-port-conflict .. node port 30080]
- name: a node port that was changed after a conflict
  objects: [Pod: {}, Service: {spec: {ports: [{port: 80, protocol: TCP, nodePort: 30081}]}}, *taken]
- name: a port that another namespace's LoadBalancer has
  forbidden: [Deployment]
  objects:
  - Pod: {}
  - Service: {spec: {type: LoadBalancer}, status: {conditions: [{type: minik8s.io/PortsGranted, status: "False"}]}}
  - Service:
      metadata: {namespace: bank}
      spec: {type: LoadBalancer}
      status: {loadBalancer: {ingress: [ip: 192.0.2.1]}}
  findings: [load-balancer-pending .. Service bank/web already uses its port]
- name: a cluster-admin chart in a user's namespace
  objects: [HelmChart: {}]
  findings: [Warning helm-cluster-admin .. outside kube-system]
- name: a chart with a ServiceAccount
  objects: [Node: {}, HelmChart: {spec: {serviceAccountName: helm}}]
- name: a chart of another controller
  objects: [HelmChart: {metadata: {finalizers: []}}]
- name: a cluster-admin chart without a server's node
  objects: [Node: {}, &system {HelmChart: {metadata: {namespace: kube-system}}}]
  findings: [Warning helm-cluster-admin .. worker]
- name: a cluster-admin chart with a trusted worker
  objects: [Node: {metadata: {labels: {node-restriction.kubernetes.io/helm-cluster-admin: "true"}}}, *system]
- name: a cluster-admin chart with a server's node
  objects: [Node: {metadata: {labels: {node-role.kubernetes.io/control-plane: "true"}}}, *system]
