# One object of each kind that projects define whose software is widely used. Their definitions are not kept here.
apiVersion: acme.cert-manager.io/v1
kind: Challenge
metadata: {name: a}
spec:
  authorizationURL: https://acme.example/authz/1
  dnsName: a.example.com
  issuerRef: {name: acme, kind: Issuer, group: cert-manager.io}
  key: abc.def
  token: abc
  type: HTTP-01
  url: https://acme.example/challenge/1
  wildcard: false
  solver:
    selector: {dnsNames: [a.example.com], matchLabels: {a: b}}
    http01:
      ingress:
        ingressClassName: nginx
        serviceType: ClusterIP
        podTemplate:
          metadata: {labels: {a: b}}
          spec:
            nodeSelector: {a: b}
            tolerations: [{key: a, operator: Exists, effect: NoSchedule}]
---
apiVersion: acme.cert-manager.io/v1
kind: Order
metadata: {name: a}
spec:
  commonName: a.example.com
  dnsNames: [a.example.com, b.example.com]
  ipAddresses: [10.0.0.1]
  duration: 24h
  issuerRef: {name: acme}
  request: AAAA
---
apiVersion: cert-manager.io/v1
kind: CertificateRequest
metadata: {name: a}
spec:
  duration: 24h
  isCA: false
  issuerRef: {name: own, kind: Issuer}
  request: AAAA
  usages: [server auth, digital signature]
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: a}
spec:
  secretName: a-tls
  dnsNames: [a.example.com]
  issuerRef: {name: own, kind: ClusterIssuer}
  duration: 2160h
  renewBefore: 360h
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always, encoding: PKCS8}
  subject: {organizations: [a]}
  keystores:
    pkcs12: {create: true, passwordSecretRef: {name: a, key: b}}
  secretTemplate: {labels: {a: b}}
  usages: [server auth]
---
apiVersion: cert-manager.io/v1
kind: ClusterIssuer
metadata: {name: a}
spec:
  acme:
    email: a@example.com
    server: https://acme.example/directory
    privateKeySecretRef: {name: account}
    solvers:
    - http01: {ingress: {ingressClassName: nginx}}
    - selector: {dnsZones: [example.com]}
      dns01:
        cnameStrategy: Follow
        rfc2136: {nameserver: "10.0.0.1:53", tsigSecretSecretRef: {name: a, key: b}, tsigKeyName: a}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: a}
spec:
  vault:
    path: pki/sign/a
    server: https://vault.example
    auth:
      kubernetes: {role: a, mountPath: /v1/auth/kubernetes, serviceAccountRef: {name: a}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {name: a}
spec:
  targetRefs: [{group: "", kind: Service, name: a, sectionName: https}]
  validation:
    hostname: a.example.com
    caCertificateRefs: [{group: "", kind: ConfigMap, name: ca}]
    subjectAltNames: [{type: Hostname, hostname: b.example.com}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: a}
spec:
  controllerName: example.com/gateway
  description: a
  parametersRef: {group: example.com, kind: Config, name: a}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: a}
spec:
  gatewayClassName: a
  addresses: [{type: IPAddress, value: 10.0.0.1}]
  infrastructure: {labels: {a: b}}
  listeners:
  - name: http
    port: 80
    protocol: HTTP
    hostname: "*.example.com"
    allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {a: b}}}, kinds: [{kind: HTTPRoute}]}
  - name: https
    port: 443
    protocol: HTTPS
    tls: {mode: Terminate, certificateRefs: [{name: a}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: a}
spec:
  parentRefs: [{name: a, sectionName: https}]
  hostnames: [a.example.com]
  rules:
  - matches: [{method: {type: Exact, service: a.B, method: C}, headers: [{name: a, value: b}]}]
    filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: a, value: b}], remove: [c]}}]
    backendRefs: [{name: a, port: 80, weight: 2}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: a}
spec:
  parentRefs: [{name: a}]
  hostnames: [a.example.com]
  rules:
  - name: first
    matches:
    - path: {type: PathPrefix, value: /a}
      method: GET
      headers: [{type: RegularExpression, name: a, value: "b.*"}]
      queryParams: [{name: a, value: b}]
    filters:
    - type: URLRewrite
      urlRewrite: {hostname: b.example.com, path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}
    - type: ResponseHeaderModifier
      responseHeaderModifier: {add: [{name: a, value: b}]}
    timeouts: {request: 10s, backendRequest: 5s}
    backendRefs: [{name: a, port: 80}, {name: b, port: 80, weight: 0}]
  - filters: [{type: RequestRedirect, requestRedirect: {scheme: https, statusCode: 301}}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: ListenerSet
metadata: {name: a}
spec:
  parentRef: {name: a}
  listeners: [{name: a, port: 8080, protocol: HTTP}]
---
apiVersion: gateway.networking.k8s.io/v1beta1
kind: ReferenceGrant
metadata: {name: a}
spec:
  from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: a}]
  to: [{group: "", kind: Service, name: a}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TCPRoute
metadata: {name: a}
spec:
  parentRefs: [{name: a, port: 80}]
  rules: [{name: a, backendRefs: [{name: a, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: a}
spec:
  parentRefs: [{name: a}]
  hostnames: [a.example.com]
  rules: [{backendRefs: [{name: a, port: 443}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: UDPRoute
metadata: {name: a}
spec:
  parentRefs: [{name: a}]
  rules: [{backendRefs: [{name: a, port: 53}]}]
---
apiVersion: monitoring.coreos.com/v1alpha1
kind: AlertmanagerConfig
metadata: {name: a}
spec:
  route: {receiver: a, groupBy: [job], groupWait: 30s, matchers: [{name: a, value: b, matchType: "="}]}
  receivers:
  - name: a
    webhookConfigs: [{url: "http://a.example/", sendResolved: true, maxAlerts: 1}]
    emailConfigs: [{to: a@example.com, headers: [{key: a, value: b}]}]
  inhibitRules: [{equal: [a], sourceMatch: [{name: a, value: b}], targetMatch: [{name: a, value: c}]}]
---
apiVersion: monitoring.coreos.com/v1
kind: Alertmanager
metadata: {name: a}
spec:
  replicas: 3
  retention: 120h
  storage: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}}
  resources: {requests: {cpu: 100m, memory: 64Mi}}
  securityContext: {runAsUser: 1000, fsGroup: 2000}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {name: a}
spec:
  selector: {matchLabels: {a: b}}
  podMetricsEndpoints: [{port: web, interval: 30s, path: /metrics}]
---
apiVersion: monitoring.coreos.com/v1
kind: Probe
metadata: {name: a}
spec:
  prober: {url: "a:9115", scheme: http}
  module: http_2xx
  targets: {staticConfig: {static: [a.example.com], labels: {a: b}}}
---
apiVersion: monitoring.coreos.com/v1alpha1
kind: PrometheusAgent
metadata: {name: a}
spec:
  replicas: 1
  serviceMonitorSelector: {}
  remoteWrite: [{url: "http://a.example/"}]
---
apiVersion: monitoring.coreos.com/v1
kind: Prometheus
metadata: {name: a}
spec:
  replicas: 2
  retention: 10d
  retentionSize: 10GB
  serviceAccountName: a
  serviceMonitorSelector: {matchLabels: {a: b}}
  resources: {requests: {memory: 400Mi}}
  alerting: {alertmanagers: [{namespace: a, name: a, port: web}]}
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
      - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {a: b}}}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {name: a}
spec:
  groups:
  - name: a
    interval: 30s
    rules:
    - {alert: Down, expr: up == 0, for: 5m, labels: {severity: page}, annotations: {summary: gone}}
    - {record: "a:b", expr: 1}
---
apiVersion: monitoring.coreos.com/v1alpha1
kind: ScrapeConfig
metadata: {name: a}
spec:
  staticConfigs: [{targets: ["a:80"], labels: {a: b}}]
  scrapeInterval: 30s
  kubernetesSDConfigs: [{role: Pod, namespaces: {names: [a]}}]
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {name: a}
spec:
  selector: {matchLabels: {a: b}}
  namespaceSelector: {any: true}
  endpoints:
  - port: web
    interval: 30s
    tlsConfig: {insecureSkipVerify: true}
    relabelings: [{sourceLabels: [a], targetLabel: b, action: replace}]
---
apiVersion: monitoring.coreos.com/v1
kind: ThanosRuler
metadata: {name: a}
spec:
  queryEndpoints: ["dnssrv+_http._tcp.a"]
  ruleSelector: {matchLabels: {a: b}}
  evaluationInterval: 15s
