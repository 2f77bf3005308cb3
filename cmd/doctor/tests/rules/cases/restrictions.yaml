# Hosts of Ingresses.
- name: another namespace's route for the host of an Ingress
  upgrade: true
  objects:
  - &class
    IngressClass:
      metadata: {name: minik8s, annotations: {minik8s.io/host-owners: '{"edge": ["a.test"]}'}}
      spec: {controller: minik8s.io/ingress}
  - &gateway-class {GatewayClass: {metadata: {namespace: ""}, spec: {controllerName: minik8s.io/gateway}}}
  - &gateway
    Gateway:
      metadata: {namespace: edge}
      spec:
        gatewayClassName: web
        allowedListeners: &all {namespaces: {from: All}}
        listeners: [{name: http, port: 80, protocol: HTTP, allowedRoutes: *all}]
  - &site {Ingress: {metadata: {namespace: edge}, spec: {rules: [host: a.test]}}}
  - &route {HTTPRoute: {spec: {parentRefs: [&parent {name: web, namespace: edge}], hostnames: [a.test, b.test]}}}
  findings: [Error host-withheld HTTPRoute .. a.test .. minik8s.io/shared-hosts .. !b.test]
- name: the doctor names that route too
  objects: [*class, *gateway-class, *gateway, *site, *route]
  findings: [Error host-withheld HTTPRoute]
- name: another namespace's ListenerSet for a wildcard over that host
  upgrade: true
  objects:
  - *class
  - *gateway-class
  - *gateway
  - *site
  - ListenerSet: {spec: {parentRef: *parent, listeners: [{name: a, port: 80, protocol: HTTP, hostname: "*.test"}]}}
  findings: [Error host-withheld ListenerSet .. *.test .. field=spec.listeners]
- name: a route for a shared host
  upgrade: true
  objects:
  - IngressClass:
      metadata: {name: minik8s, annotations: {minik8s.io/host-owners: "{}", minik8s.io/shared-hosts: a.test}}
      spec: {controller: minik8s.io/ingress}
  - *gateway-class
  - *gateway
  - *site
  - *route
- name: a Gateway with an address of its own
  upgrade: true
  objects:
  - *class
  - *gateway-class
  - *gateway
  - *site
  - *route
  - Service:
      metadata:
        namespace: edge
        ownerReferences: [{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, name: web, controller: true}]
      spec: {type: LoadBalancer}
- name: a listener that names the host for another namespace's route
  upgrade: true
  objects:
  - *class
  - *gateway-class
  - *site
  - Gateway:
      metadata: {namespace: edge}
      spec:
        gatewayClassName: web
        listeners: [{name: http, port: 80, protocol: HTTP, hostname: a.test, allowedRoutes: *all}]
  - &any-host {HTTPRoute: {spec: {parentRefs: [*parent]}}}
  findings: [Error host-withheld HTTPRoute .. a.test]
- name: a wildcard listener keeps only that host from the route
  upgrade: true
  objects:
  - *class
  - *gateway-class
  - *site
  - Gateway:
      metadata: {namespace: edge}
      spec:
        gatewayClassName: web
        listeners: [{name: http, port: 80, protocol: HTTP, hostname: "*.test", allowedRoutes: *all}]
  - *any-host
  findings: [Warning restriction-applies HTTPRoute .. a.test]
- name: another namespace's route without a hostname
  upgrade: true
  objects: [*class, *gateway-class, *gateway, *site, *any-host]
  findings: [Warning restriction-applies HTTPRoute .. a.test]

# The paths that the Ingresses of a host do not list.
- name: a wildcard beside a host with one path
  upgrade: true
  objects: &with-wildcard
  - Ingress: {spec: {rules: &one-path [{host: a.test, http: {paths: [{path: /api, pathType: Prefix}]}}]}}
  - &wildcard
    Ingress:
      metadata: {name: rest}
      spec: {rules: &any-name [{host: "*.test", http: &root {paths: [{path: /, pathType: Prefix}]}}]}
  findings: [Warning restriction-applies Ingress .. a.test .. ingress/rest]
- name: the doctor names that wildcard only on request
  objects: *with-wildcard
- name: the doctor names that wildcard for the host's Ingress
  target: Ingress
  objects: *with-wildcard
  findings: [Warning restriction-applies Ingress .. a.test]
- name: a host that has all its paths
  upgrade: true
  objects: [Ingress: {spec: {rules: [{host: a.test, http: *root}]}}, *wildcard]
- name: a host of Traefik leaves its other paths to the wildcard
  upgrade: true
  objects:
  - &traefik {IngressClass: {metadata: {name: traefik}, spec: {controller: minik8s.io/ingress}}}
  - &of-traefik {Ingress: {spec: {ingressClassName: traefik, rules: *one-path}}}
  - *wildcard
- name: but not to the wildcard of another namespace
  upgrade: true
  objects: [*traefik, *of-traefik, Ingress: {metadata: {namespace: edge}, spec: {rules: *any-name}}]
  findings: [Warning restriction-applies Ingress .. a.test .. -n edge]
- name: a route's wildcard beside a host with one path
  upgrade: true
  objects:
  - *gateway-class
  - *gateway
  - Ingress: {metadata: {namespace: edge}, spec: {rules: *one-path}}
  - HTTPRoute: {metadata: {namespace: edge}, spec: {parentRefs: [*parent], hostnames: ["*.test"]}}
  findings: [Warning restriction-applies HTTPRoute .. a.test]
- name: an Ingress without its class keeps its path
  upgrade: true
  objects: [*of-traefik, Ingress: {metadata: {name: rest}, spec: {rules: [{host: a.test, http: *root}]}}]
  findings: [Warning restriction-applies Ingress .. IngressClass is missing]

# Host ports.
- name: a workload without pods on a port of the ingress
  upgrade: true
  objects:
  - &shop {Namespace: {metadata: {name: shop}}}
  - &reserved
    Namespace: {metadata: {name: kube-system, annotations: {minik8s.io/reserved-host-ports: '{"TCP/80": []}'}}}
  - &idle
    Deployment:
      spec: {replicas: 0, template: {spec: &on-80 {hostNetwork: true, containers: [ports: [containerPort: 80]]}}}
  findings: [Warning host-port-refused Deployment .. TCP/80 .. an Ingress .. shop minik8s.io/allow-shared-ports=true]
- name: the upgrade exempts the namespace of a running pod
  upgrade: true
  objects: [*shop, *reserved, *idle, Pod: {spec: *on-80}]
- name: a namespace that may share ports
  upgrade: true
  objects:
  - Namespace: {metadata: {name: shop, annotations: {minik8s.io/allow-shared-ports: "true"}}}
  - *reserved
  - *idle
- name: a host port on a node that does not report its programs
  upgrade: true
  objects: [*shop, Node: {}, &ssh {Pod: {}, container: {ports: [{containerPort: 2222, hostPort: 22}]}}]
  findings: [Warning host-port-refused Pod .. TCP/22 .. sport = :22 .. (suspected)]
- name: the doctor suspects no program
  objects: [*shop, Node: {}, *ssh]
- name: a host port that no program has
  upgrade: true
  objects: [*shop, &node {Node: {metadata: {annotations: {minik8s.io/addresses: 192.0.2.1/24}}}}, *ssh]
- name: a running pod on the port of a program
  objects: [*shop, &sshd {Node: {metadata: {annotations: {minik8s.io/program-ports: TCP/22}}}}, *ssh]
  findings: [Warning host-port-refused Pod .. a program .. !(suspected)]
- name: a new pod on the port of a program
  objects:
  - *shop
  - *sshd
  - Pod: {status: {phase: Pending}}
    container: {ports: [{containerPort: 2222, hostPort: 22}]}
    state: {state: {waiting: {reason: ContainerCreating}}}
  findings: [Error host-port-refused Pod .. a program]

# Ports of other namespaces.
- name: an ExternalName for another namespace's node port
  upgrade: true
  objects:
  - *node
  - Ingress: {}
  - Service: {spec: {type: ExternalName, externalName: 192.0.2.1, ports: [{port: 80, targetPort: 30080}]}}
  - &db
    Service:
      metadata: {name: db, namespace: data}
      spec: {ports: [{port: 80, targetPort: 8080, nodePort: 30080, protocol: TCP}]}
  findings: [Error reference-grant Service .. Service data/db .. 192.0.2.1:30080]
- name: manual endpoints at another namespace's host port
  upgrade: true
  objects:
  - *node
  - Ingress: {}
  - &manual {Service: {}, selector: false}
  - &at-host-port
    EndpointSlice:
      metadata: &of-web {labels: {kubernetes.io/service-name: web}}
      endpoints: [addresses: [192.0.2.1]]
      ports: [port: 8000]
  - *db
  - &db-pod
    Pod: {metadata: {namespace: data}, status: {podIP: 10.42.0.9}}
    container: {ports: [{containerPort: 8080, hostPort: 8000}]}
  findings: [Error reference-grant Service .. Service data/db .. host port]
- name: a grant opens that host port
  upgrade: true
  objects:
  - *node
  - Ingress: {}
  - *manual
  - *at-host-port
  - *db
  - *db-pod
  - &grant
    ReferenceGrant:
      metadata: {namespace: data}
      spec: {from: [{group: "", kind: Service, namespace: shop}], to: [{group: "", kind: Service, name: db}]}
- name: a grant opens no port that its Service lacks
  upgrade: true
  objects:
  - Ingress: {}
  - *manual
  - EndpointSlice: {metadata: *of-web, endpoints: [addresses: [10.42.0.9]], ports: [port: 9090]}
  - *db
  - *db-pod
  - *grant
  findings: [Error reference-grant Service .. port 9090 of Pod data/web .. targetPort 9090 .. ReferenceGrant]
- name: manual endpoints at a program of a node
  upgrade: true
  objects: [*node, Ingress: {}, *manual, *at-host-port, *db]

# The redirect of hosts with an ACME certificate.
- name: a healthy site with an ACME certificate
  objects: &acme
  - Pod: {}
  - Service: {}
  - Secret: {}
  - &acme-site
    Ingress:
      metadata: {annotations: {minik8s.io/acme: "true"}}
      spec:
        tls: &tls [{hosts: [a.test], secretName: web}]
        rules: &rules [{host: a.test, http: {paths: [backend: {service: {name: web, port: {number: 80}}}]}}]
- name: the doctor names its redirect on request
  target: Ingress
  objects: *acme
  findings: [Warning restriction-applies Ingress .. --ingress-trusted-proxies .. ssl-redirect]
- name: the upgrade also names the other Ingresses of its host
  upgrade: true
  objects:
  - *acme-site
  - Ingress: {metadata: {name: api}, spec: {rules: [{host: a.test, http: {paths: [path: /api]}}]}}
  findings: [restriction-applies Ingress .. ingress/web, restriction-applies Ingress .. ingress/api]
- name: a site that keeps plain HTTP
  upgrade: true
  objects:
  - Ingress:
      metadata: {annotations: {minik8s.io/acme: "true", nginx.ingress.kubernetes.io/ssl-redirect: "false"}}
      spec: {tls: *tls, rules: *rules}
- name: a redirect to a host that lacks its certificate
  objects: [Pod: {}, Service: {}, *acme-site]
  findings: [tls-secret-missing .. Plain HTTP is redirected]

# Ports and addresses of classes.
- name: a process on the port of a class
  objects:
  - Node: {metadata: {annotations: {minik8s.io/ingress-ports-taken: "80,8080"}}}
  - IngressClass:
      metadata: {annotations: {minik8s.io/listen: http=8080}}
      spec: &built-in {controller: minik8s.io/ingress}
  - &of-class {Ingress: {spec: {ingressClassName: web, rules: []}}}
  findings: [Error ingress-port-taken Node .. port 8080 .. IngressClass .. affects Ingress]
- name: a process on the port of an entry point
  objects:
  - Node: {metadata: {annotations: {minik8s.io/ingress-ports-taken: "8443"}}}
  - IngressClass: {metadata: {annotations: {entrypoint.minik8s.io/lan: https=8443}}, spec: *built-in}
  - &of-entry-point
    Ingress:
      metadata: {annotations: {traefik.ingress.kubernetes.io/router.entrypoints: lan}}
      spec: {ingressClassName: web, rules: []}
  findings: [Error ingress-port-taken Node .. port 8443]
- name: a class at an address that no node has
  objects:
  - *node
  - IngressClass: {metadata: {annotations: {minik8s.io/listen: addresses=192.0.2.7}}, spec: *built-in}
  - *of-class
  findings: [Error ingress-class-not-served .. 192.0.2.7 .. 192.0.2.1 .. affects Ingress .. !(suspected)]
- name: an entry point with one such address of two
  objects:
  - *node
  - IngressClass:
      metadata: {annotations: {entrypoint.minik8s.io/lan: "addresses=192.0.2.0/24,198.51.100.1"}}
      spec: *built-in
  - *of-entry-point
  findings: [Warning ingress-class-not-served .. 198.51.100.1 .. entrypoint.minik8s.io/lan .. !192.0.2.0]
- name: a class at localhost and at a node's address
  objects:
  - *node
  - IngressClass: {metadata: {annotations: {minik8s.io/listen: "addresses=127.0.0.1,192.0.2.1"}}, spec: *built-in}
  - *of-class
