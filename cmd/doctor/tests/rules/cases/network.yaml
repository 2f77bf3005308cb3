- name: a selector typo
  objects: [Deployment: {}, Service: {spec: {selector: {app: wbe}}}, Ingress: {}]
  findings: [Error service-selector .. "app=web" .. affects Ingress;]
- name: a Service without a workload
  objects: [Service: {}]
  findings: [Warning service-selector]
- name: scaled to zero
  objects: [Deployment: {spec: {replicas: 0}}, Service: {}, Ingress: {}]
- name: unreadable workloads may be scaled to zero
  forbidden: [Deployment]
  objects: [Service: {}]
- name: an undeclared port that is open
  listening: [8080]
  objects: &undeclared [{Pod: {}, container: {ports: [containerPort: 80]}}, Service: {}]
- name: an undeclared port that is closed
  listening: [80]
  objects: *undeclared
  findings: [target-port Service .. 8080]
- name: an undeclared port that cannot be checked
  objects: *undeclared
- name: a declared second port that is turned off
  listening: [80]
  objects:
  - {Pod: {}, container: {ports: [containerPort: 80, containerPort: 443]}}
  - Service: {spec: {ports: [port: 80, port: 443]}}
- name: a closed UDP port
  listening: []
  objects: [Pod: {}, Service: {spec: {ports: [{port: 80, targetPort: 8080, protocol: UDP}]}}]
  findings: [target-port Service .. 8080/UDP]
- name: a Service in another namespace than its workload
  objects: [Deployment: {metadata: {namespace: other}}, Service: {}]
  findings: [service-selector .. Deployment other/web .. its own namespace]
- name: a placeholder port name on a headless Service
  objects: [Pod: {}, Service: &headless {spec: {clusterIP: None, ports: [{port: 80, targetPort: unused}]}}]
- name: an unknown port name on a routed headless Service
  objects: [Pod: {}, Service: *headless, Ingress: {}]
  findings: [target-port Service .. "unused"]
- name: independent causes on one Ingress
  objects: &ingress [Ingress: {spec: {ingressClassName: traefik, tls: [secretName: web]}}]
  findings: [ingress-class-missing, backend-missing, tls-secret-missing]
- name: unreadable references are not missing
  forbidden: [IngressClass, Service, Secret]
  objects: *ingress
- name: a certificate is being ordered
  forbidden: [Service]
  objects:
    - &acme {Ingress: {metadata: {annotations: {minik8s.io/acme: "true"}}, spec: {tls: [secretName: web]}}}
  findings: [Warning tls-secret-missing .. being ordered .. describe]
- name: an order has failed
  forbidden: [Service]
  objects: [*acme, Event: {involvedObject: {kind: Ingress}, reason: CertificateFailed, message: NXDOMAIN}]
  findings: [Error tls-secret-missing .. NXDOMAIN .. describe]
- name: the servers do not order certificates
  forbidden: [Service]
  objects: [*acme, IngressClass: {metadata: {name: minik8s}, spec: {controller: minik8s.io/ingress}}]
  findings: [Error tls-secret-missing .. --acme-email]
- name: another controller serves the legacy annotation
  objects:
  - Ingress:
      metadata: {annotations: {kubernetes.io/ingress.class: nginx}}
      spec: {rules: []}
      status: &address {loadBalancer: {ingress: [ip: 10.0.0.1]}}
- name: an invalid annotation
  objects:
  - Ingress: {metadata: {annotations: {nginx.ingress.kubernetes.io/whitelist-source-range: x}}, spec: {rules: []}}
  findings: [ingress-annotation .. must be addresses]
- name: a LoadBalancer on the port of the ingress
  objects: [Pod: {}, Service: {spec: {type: LoadBalancer}, status: *address}, Ingress: {}]
  findings: [ingress-port-taken Service .. --disable-ingress]
- name: a host port on the port of the ingress
  objects:
  - Pod: {spec: {containers: [{name: app, ports: [{containerPort: 80, hostPort: 80}]}]}}
  - Ingress: {spec: {rules: []}}
  findings: [Warning ingress-port-taken .. hostPort 80 .. --disable-ingress]
- name: a requested address without a pool
  objects: [Pod: {}, Service: {spec: {type: LoadBalancer, loadBalancerIP: 10.0.0.9}, status: *address}]
  findings: [Warning load-balancer-pending .. 10.0.0.9 .. --load-balancer-pool]
- name: a requested address that was assigned
  objects: [Pod: {}, Service: {spec: {type: LoadBalancer, loadBalancerIP: 10.0.0.1}, status: *address}]
- name: a Gateway with only a cluster IP
  forbidden: [EndpointSlice]
  objects:
  - Service:
      metadata:
        ownerReferences: [{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, name: web, controller: true}]
      spec: {type: NodePort}
    selector: false
  findings: [Warning load-balancer-pending Gateway .. only a cluster IP]
- name: a Gateway that requests a taken pool address
  forbidden: [EndpointSlice]
  objects:
  - Service:
      metadata:
        ownerReferences: [{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, name: web, controller: true}]
      spec: {type: LoadBalancer, loadBalancerIP: 10.0.0.9}
    selector: false
  - Event: {involvedObject: {kind: Service}, reason: SyncLoadBalancerFailed, message: 10.0.0.9 is in use}
  findings: [Error load-balancer-pending Gateway .. 10.0.0.9 is in use .. edit gateway]
- name: a taken port that no Ingress needs
  objects: [Node: {metadata: {annotations: {minik8s.io/ingress-ports-taken: "443"}}}, Ingress: {spec: {rules: []}}]
- name: a LoadBalancer of an unknown class
  objects: [Pod: {}, Service: {spec: {type: LoadBalancer, loadBalancerClass: cloud}}]
  findings: [load-balancer-pending .. "cloud"]
- name: a route without its Gateway and backend
  objects: [HTTPRoute: {spec: {parentRefs: [name: main], rules: [backendRefs: [{name: web, port: 80}]]}}]
  findings: [backend-missing HTTPRoute .. httproute.gateway.networking.k8s.io/web, gateway-not-accepted .. "main"]
- name: a route whose CRD is outdated
  objects:
  - GatewayClass: {metadata: {namespace: ""}, spec: {controllerName: minik8s.io/gateway}}
  - Gateway: {spec: {gatewayClassName: web}}
  - TCPRoute: &alpha {apiVersion: gateway.networking.k8s.io/v1alpha2, spec: {parentRefs: [name: web]}}
  findings: [gateway-not-accepted TCPRoute .. does not serve v1]
- name: another controller may read that version
  objects:
  - GatewayClass: {metadata: {namespace: ""}, spec: {controllerName: example.com/gateway}}
  - Gateway: {spec: {gatewayClassName: web}}
  - TCPRoute: *alpha
- name: a UDPRoute to a TCP port
  objects: [Pod: {}, Service: {}, UDPRoute: {spec: {rules: [backendRefs: [{name: web, port: 80}]]}}]
  findings: [backend-missing UDPRoute]
- name: a ListenerSet that its Gateway does not allow
  objects: [ListenerSet: {status: {conditions: [{type: Accepted, status: "False", reason: NotAllowed}]}}]
  findings: [gateway-not-accepted ListenerSet .. NotAllowed]
- name: a default deny without Services
  objects: [Pod: {}, NetworkPolicy: {}]
- name: a default deny with an allow rule
  objects:
  - Pod: {}
  - Service: {}
  - NetworkPolicy: {}
  - &allow {NetworkPolicy: {metadata: {name: allow}, spec: {ingress: [from: [podSelector: {matchLabels: {app: ui}}]]}}}
  - &client {Pod: {metadata: {name: ui, labels: {app: ui}}}}
- name: an allow rule for clients that are not deployed yet
  objects: [Pod: {}, Service: {}, NetworkPolicy: {}, *allow]
- name: an allow rule that matches no pod, behind a named Service
  target: Service
  objects: [Pod: {}, Service: {}, NetworkPolicy: {}, *allow]
  findings: [Warning network-policy .. app=ui .. networkpolicy/allow]
- name: the allowed clients have no egress
  objects: [Pod: {}, Service: {}, NetworkPolicy: {spec: {policyTypes: [Egress]}}, *allow, *client]
  findings: [no egress rule .. networkpolicy/web]
- name: a configured client is not allowed
  objects:
  - Pod: {}
  - Service: {}
  - *allow
  - *client
  - {Pod: {metadata: {name: api, labels: {app: api}}}, container: {args: ["--db=pg://u:p@web.shop.svc:80/x"]}}
  findings: [Warning network-policy .. Pod shop/api .. (suspected)]
- name: an ipBlock may admit anyone
  objects: [Pod: {}, Service: {}, NetworkPolicy: {spec: {ingress: [from: [ipBlock: {cidr: 10.0.0.0/8}]]}}]
- name: zero replicas behind a named Ingress
  target: Ingress
  objects: &idle [Deployment: {spec: {replicas: 0}}, Service: {}, Ingress: {}]
  findings: [service-endpoints Deployment .. --replicas=1]
- name: zero replicas behind a named Service
  target: Service
  objects: *idle
  findings: [service-endpoints Deployment]
- name: zero replicas in a namespace run
  target: Namespace
  objects: *idle
- name: a routed Service without a selector
  objects: [&manual {Service: {}, selector: false}, Ingress: {}]
  findings: [service-endpoints Service .. no selector]
- name: a Service without a selector that is routed by its target port
  objects:
  - *manual
  - Ingress: {spec: {rules: [{http: {paths: [{backend: {service: {name: web, port: {number: 8080}}}}]}}]}}
  findings: [service-endpoints Service .. no selector]
- name: an unrouted Service without a selector
  objects: [*manual]
- name: a named Service of another proxy
  target: Service
  objects: [{Service: {metadata: {labels: {service.kubernetes.io/service-proxy-name: minik8s-dns}}}, selector: false}]
- name: manual endpoints
  objects:
  - *manual
  - Ingress: {}
  - EndpointSlice: {metadata: {labels: {kubernetes.io/service-name: web}}, endpoints: [addresses: [10.0.0.1]]}
- name: unreadable endpoints are not missing
  forbidden: [EndpointSlice]
  objects: [*manual, Ingress: {}]
- name: a routed DaemonSet that matches no node
  objects: [DaemonSet: {spec: {template: {metadata: {labels: {app: web}}}}}, Service: {}, Ingress: {}]
  findings: [service-endpoints DaemonSet .. matches no node]
- name: a named port with another protocol
  objects:
  - {Pod: {}, container: {ports: [{name: http, containerPort: 80, protocol: UDP}]}}
  - Service: &by-name {spec: {ports: [{port: 80, targetPort: http, protocol: TCP}]}}
  findings: [target-port .. named "http" for TCP]
- name: a named port of an init container
  objects: [Pod: {spec: {initContainers: [ports: [{name: http, containerPort: 80}]]}}, Service: *by-name]
  findings: [target-port .. named "http"]
- name: a named port of a sidecar
  objects:
  - Pod: {spec: {initContainers: [{restartPolicy: Always, ports: [{name: http, containerPort: 80}]}]}}
  - Service: *by-name
- name: egress rules that forget DNS
  objects: [Pod: {}, &no-dns {NetworkPolicy: {spec: {policyTypes: [Egress], egress: [to: [podSelector: {}]]}}}]
  findings: [Warning egress-dns NetworkPolicy .. affects Pod;]
- name: DNS is allowed only over TCP
  objects: [Pod: {}, NetworkPolicy: {spec: {policyTypes: [Egress], egress: [ports: [{port: 53, protocol: TCP}]]}}]
  findings: [egress-dns]
- name: another policy allows DNS
  objects:
  - Pod: {}
  - *no-dns
  - NetworkPolicy:
      metadata: {name: dns}
      spec:
        policyTypes: [Egress]
        egress:
        - to: [{namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}]
          ports: [{port: 53, protocol: UDP}]
- name: a pod with its own name servers
  objects: [Pod: {spec: {dnsPolicy: None}}, *no-dns]
