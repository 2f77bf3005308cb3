- name: a host of another namespace
  forbidden: [Service]
  objects:
  - &owned
    IngressClass:
      metadata: {name: minik8s, annotations: {minik8s.io/host-owners: '{"bank": ["bank.test", "_"]}'}}
      spec: {controller: minik8s.io/ingress}
  - &bank {Ingress: {spec: {rules: [host: bank.test]}}}
  findings: [Error host-conflict Ingress .. bank.test belongs to the namespace bank .. minik8s.io/shared-hosts]
- name: a wildcard above a host of another namespace
  forbidden: [Service]
  objects: [*owned, Ingress: {spec: {rules: [host: "*.test"]}}]
  findings: ["Error host-conflict .. *.test overlaps with bank.test, which belongs .. add bank.test to"]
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
- name: one refused host of two, for a user who cannot read the class
  forbidden: [Service, IngressClass]
  objects:
  - &two {Ingress: {spec: {rules: [host: bank.test, host: a.test]}, status: {loadBalancer: {ingress: [ip: 192.0.2.1]}}}}
  - &refused
    Event:
      involvedObject: {kind: Ingress}
      reason: HostConflict
      message: &conflict >-
        The host bank.test is not served, because it belongs to another namespace. To share it, an administrator can
        add bank.test to the annotation minik8s.io/shared-hosts of the IngressClass minik8s
  findings: [Warning host-conflict .. bank.test was refused]
- name: a refused host that the Ingress no longer names
  forbidden: [Service, IngressClass]
  objects:
  - Ingress: {spec: {rules: [host: a.test, host: b.test]}, status: {loadBalancer: {ingress: [ip: 192.0.2.1]}}}
  - *refused
- name: an only host that was refused, and now has an address
  forbidden: [Service, IngressClass]
  objects: [Ingress: {spec: {rules: [host: bank.test]}, status: {loadBalancer: {ingress: [ip: 192.0.2.1]}}}, *refused]
- name: a host conflict that is no longer reported
  forbidden: [Service, IngressClass]
  objects:
  - *two
  - Event:
      metadata: {creationTimestamp: 2000s ago}
      lastTimestamp: 2000s ago
      involvedObject: {kind: Ingress}
      reason: HostConflict
      message: *conflict
- name: a URL among the shared hosts
  objects:
  - IngressClass:
      metadata: {name: minik8s, annotations: {minik8s.io/shared-hosts: "https://bank.test,*.dev.test,_"}}
      spec: {controller: minik8s.io/ingress}
  findings: ["host-shared .. not a host name .. https://bank.test", "host-shared .. hosts *.dev.test, _ .. !https"]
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
- name: a port that a working LoadBalancer added, after the event has expired
  forbidden: [Node, Namespace, IngressClass]
  target: Service
  objects:
  - Pod: {}
  - Service:
      spec: {type: LoadBalancer, ports: &added [{port: 81, protocol: TCP}, {port: 82, protocol: TCP}]}
      status:
        loadBalancer: {ingress: [ip: 192.0.2.1]}
        conditions: [{type: minik8s.io/PortsGranted, status: "False", message: TCP/81 at nodes}]
  findings: [Error port-refused Service .. the port TCP/82 at .. only TCP/81 at nodes]
- name: a LoadBalancer that was refused the port of the ingress
  objects:
  - Pod: {}
  - Ingress: {}
  - Service:
      spec: {type: LoadBalancer, ports: [{port: 80, protocol: TCP}, {port: 81, protocol: TCP}]}
      status:
        loadBalancer: {ingress: [ip: 192.0.2.1]}
        conditions: [{type: minik8s.io/PortsGranted, status: "False", message: TCP/81 at nodes}]
  findings: [Error port-refused Service .. the port TCP/80 at]
- name: a port that was added at an external IP
  objects:
  - Pod: {}
  - Service:
      spec: {externalIPs: [192.0.2.1], ports: *added}
      status: {conditions: [{type: minik8s.io/PortsGranted, status: "False", message: TCP/81 at 192.0.2.1}]}
  findings: [Error port-refused Service .. the port TCP/82 at]
- name: one refused external IP of two, after the event has expired
  objects:
  - Pod: {}
  - Service:
      spec: {externalIPs: [192.0.2.1, 192.0.2.2]}
      status: {conditions: [{type: minik8s.io/PortsGranted, status: "False", message: TCP/80 at 192.0.2.1}]}
  findings: ["Error external-ip-refused .. external IP 192.0.2.2 .. !192.0.2.1"]
- name: a node port that another namespace has
  objects:
  - Pod: {}
  - Service: {spec: {ports: [{port: 80, protocol: TCP, nodePort: 30080}]}}
  - &taken {Event: {involvedObject: {kind: Service}, reason: NodePortConflict, message: port TCP/30080 is in use}}
  findings: [Warning node-port-conflict .. node port 30080]
- name: a health check node port that another namespace has
  objects: [Pod: {}, Service: {spec: {healthCheckNodePort: 30080}}, *taken]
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
- name: a chart that is deleted after its ServiceAccount
  objects:
  - HelmChart:
      metadata: {deletionTimestamp: 90s ago}
      spec: {serviceAccountName: helm}
      status: {conditions: [{type: Failed, status: "True", message: ServiceAccount helm not found}]}
  findings: [finalizer-stuck HelmChart .. ServiceAccount helm not found]
- name: a chart of another controller
  objects: [HelmChart: {metadata: {finalizers: []}}]
- name: a cluster-admin chart without a server's node
  objects: [Node: {}, &system {HelmChart: {metadata: {namespace: kube-system}}}]
  findings: [Warning helm-cluster-admin .. worker]
- name: a cluster-admin chart with a trusted worker
  objects: [Node: {metadata: {labels: {node-restriction.kubernetes.io/helm-cluster-admin: "true"}}}, *system]
- name: a cluster-admin chart with a server's node
  objects: [Node: {metadata: {labels: {node-role.kubernetes.io/control-plane: "true"}}}, *system]
