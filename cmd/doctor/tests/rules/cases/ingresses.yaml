- name: a backend with a port named https
  objects: [&tls {Pod: {}, container: {ports: [{name: https, containerPort: 8080}]}}, Service: {}, Ingress: {}]
  findings: ["Warning ingress-backend .. backend-protocol: HTTPS .. (suspected)"]
- name: requests to it have failed
  observations: {ingressFailures: [reason: InvalidResponse]}
  objects: [*tls, Service: {}, Ingress: {}]
  findings: ["Error ingress-backend .. backend-protocol: HTTPS .. Failed requests: 20"]
- name: the protocol has been set since
  observations: {ingressFailures: [reason: InvalidResponse]}
  history: [{time: 1s ago, object: {apiVersion: networking.k8s.io/v1, kind: Ingress}}]
  objects:
  - *tls
  - Service: {}
  - &https {Ingress: {metadata: {annotations: {nginx.ingress.kubernetes.io/backend-protocol: HTTPS}}}}
- name: TLS to a plain backend
  observations: {ingressFailures: [reason: TlsHandshake]}
  objects: [Pod: {}, Service: {}, *https]
  findings: [ingress-backend .. remove the annotation]
- name: a prefix without a rewrite
  observations: {ingressFailures: [reason: NotFound]}
  objects: &prefixed
  - Pod: {}
  - Service: {}
  - Ingress: {spec: &api {rules: [http: {paths: [{path: /api, backend: {service: {name: web, port: {number: 80}}}}]}]}}
  findings: [ingress-backend .. /api(/|$)(.*)]
- name: failures among successes
  observations:
    ingressFailures: [{reason: NotFound, lastSuccess: 85s ago}, {reason: ServerError, lastSuccess: 9s ago}]
  objects: *prefixed
- name: a redirect loop
  observations: {ingressFailures: [{reason: RedirectLoop, lastSuccess: 2s ago}]}
  objects: *prefixed
  findings: [ingress-backend .. X-Forwarded-Proto]
- name: a body limit
  observations: {ingressFailures: [reason: BodyTooLarge]}
  objects: [Pod: {}, Service: {}, Ingress: {metadata: {annotations: {nginx.ingress.kubernetes.io/proxy-body-size: 1k}}}]
  findings: [Warning ingress-backend .. 1024 bytes]
- name: a timeout
  observations: {ingressFailures: [reason: ResponseTimeout]}
  objects:
  - Pod: {}
  - Service: {}
  - Ingress: {metadata: {annotations: {nginx.ingress.kubernetes.io/proxy-read-timeout: "2"}}}
  findings: [Error ingress-backend .. proxy-read-timeout of 2s]
- name: requests for a workload with zero replicas
  observations: {ingressFailures: [reason: NoEndpoints]}
  objects: [Deployment: {spec: {replicas: 0}}, Service: {}, Ingress: {}]
  findings: [service-endpoints Deployment]
- name: a pattern without use-regex
  objects: [Ingress: {spec: &pattern {rules: [http: {paths: [path: /api/(.*)]}]}}]
  findings: ["ingress-path .. literally .. field=spec.rules[0].http.paths[0].path"]
- name: a pattern with a rewrite
  objects: [Ingress: {metadata: &one {annotations: {nginx.ingress.kubernetes.io/rewrite-target: /$1}}, spec: *pattern}]
- name: a rewrite without its group
  objects: [Pod: {}, Service: {}, Ingress: {metadata: *one, spec: *api}]
  findings: [ingress-path .. uses $1]
- name: a rewrite of everything to the root
  objects: [Ingress: {metadata: {annotations: {nginx.ingress.kubernetes.io/rewrite-target: /}}, spec: *pattern}]
  findings: [ingress-path .. no capture group]
- name: only an exact root
  objects: [Ingress: {spec: {rules: [http: {paths: [{path: /, pathType: Exact}]}]}}]
  findings: [Warning ingress-path .. Exact]
- name: only an exact webhook path
  objects: [Ingress: {spec: {rules: [http: {paths: [{path: /hook, pathType: Exact}]}]}}]
- name: a shadowed rule
  forbidden: [Service]
  objects:
  - Ingress: {}
  - Ingress:
      metadata: {name: new, creationTimestamp: 9s ago}
      spec: &other {rules: [http: {paths: [backend: {service: {name: new}}]}]}
  findings: [ingress-path .. shadowed by Ingress shop/web .. ingress/new]
- name: a path below one with a higher priority
  forbidden: [Service]
  objects:
  - Ingress: {metadata: {annotations: {traefik.ingress.kubernetes.io/router.priority: "1000"}}}
  - Ingress: {metadata: {name: new}, spec: *api}
  findings: [ingress-path .. shadowed by Ingress shop/web .. router.priority]
- name: an exact path on a host with patterns
  forbidden: [Service]
  objects:
  - Ingress: {metadata: *one, spec: *pattern}
  - Ingress: {metadata: {name: hook}, spec: {rules: [http: {paths: [{path: /hook, pathType: Exact}]}]}}
  findings: [Warning ingress-path .. also matches .. use-regex]
- name: a canary
  forbidden: [Service]
  objects:
  - Ingress: {}
  - &canary {Ingress: {metadata: {name: new, annotations: {nginx.ingress.kubernetes.io/canary: "true"}}, spec: *other}}
- name: a canary without a main Ingress
  forbidden: [Service]
  objects: [*canary]
  findings: [ingress-path .. canary]
- name: a redirect needs no backend
  objects: [Ingress: {metadata: {annotations: {nginx.ingress.kubernetes.io/permanent-redirect: https://example.com}}}]
- name: near misses of a backend and a Secret
  objects:
  - Ingress: {spec: {tls: [secretName: web]}}
  - {Service: {metadata: {name: web-svc}}, selector: false}
  - Secret: {metadata: {namespace: default}}
  findings: [backend-missing .. "web-svc" exists, tls-secret-missing .. exists in namespace default]
- name: a missing password file
  objects:
  - &protected
    Ingress:
      metadata:
        annotations: {nginx.ingress.kubernetes.io/auth-type: basic, nginx.ingress.kubernetes.io/auth-secret: web}
      spec: {rules: []}
  findings: [ingress-annotation .. auth-secret .. does not exist]
- name: an invalid password file
  objects: &invalid
  - *protected
  - Secret: {}
  - Event: {involvedObject: {kind: Ingress}, reason: InvalidAuthSecret, message: "Secret shop/web fails: no key auth"}
  findings: [Error ingress-annotation .. rejects requests .. no key auth]
- name: a password file with one invalid line
  objects:
  - *protected
  - Secret: {}
  - Event:
      involvedObject: {kind: Ingress}
      reason: InvalidAuthSecret
      message: "Authentication with Secret shop/web fails for some users: the password hash in line 2 is unknown"
  findings: [Warning ingress-annotation .. Some users cannot log in .. line 2]
- name: a password file that has been written since
  history: [{time: 1s ago, object: {kind: Secret}}]
  objects: *invalid
- name: an nginx class from before its defaults
  objects:
  - IngressClass: {metadata: {name: nginx}, spec: {controller: minik8s.io/ingress}}
  - &nginx {Ingress: {spec: {ingressClassName: nginx, rules: [], tls: [hosts: [a.test]]}}}
  findings: [Warning nginx-defaults .. plain HTTP .. ssl-redirect]
- name: an nginx class without defaults on purpose
  objects:
  - IngressClass:
      metadata: {name: nginx, annotations: {minik8s.io/nginx-defaults: none}}
      spec: {controller: minik8s.io/ingress}
  - *nginx
  findings: []
- name: a further class that the administrator has not placed
  objects:
  - IngressClass: {metadata: {name: internal}, spec: {controller: minik8s.io/ingress}}
  - &internal {Ingress: {spec: {ingressClassName: internal, rules: []}}}
  findings: [Error ingress-class-not-served .. minik8s.io/listen]
- name: a first class beside one that is for all clients
  objects:
  - IngressClass: {metadata: {name: office}, spec: {controller: minik8s.io/ingress}}
  - IngressClass:
      metadata: {name: internal, annotations: {minik8s.io/listen: default}}
      spec: {controller: minik8s.io/ingress}
  - *internal
  - Ingress: {metadata: {name: other}, spec: {ingressClassName: office, rules: []}}
  findings: [Warning ingress-class-not-served .. office .. also reaches]
- name: a further class with source ranges
  objects:
  - IngressClass:
      metadata: {name: internal, annotations: {minik8s.io/listen: source-ranges=10.0.0.0/8}}
      spec: {controller: minik8s.io/ingress}
  - *internal
  findings: []
- name: a Middleware that cannot be enforced
  objects:
  - Ingress:
      metadata: {annotations: {traefik.ingress.kubernetes.io/router.middlewares: shop-web@kubernetescrd}}
      spec: {rules: []}
  - Middleware: {spec: {plugin: {}}}
  findings: [Error ingress-annotation .. plugin]
- name: a Middleware without its Secret
  objects:
  - Ingress:
      metadata: {annotations: {traefik.ingress.kubernetes.io/router.middlewares: shop-web@kubernetescrd}}
      spec: {rules: []}
  - Middleware: {spec: {basicAuth: {secret: users}}}
  findings: [Error ingress-annotation .. "users" .. does not exist]
