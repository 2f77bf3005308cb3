# The second namespace. The tenant draws its values from these objects, so they use many features.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data
  annotations: {backup.minik8s.io/exclude: "false"}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}
---
apiVersion: v1
kind: Secret
metadata: {name: users}
stringData: {auth: "bob:{PLAIN}secret"}
---
apiVersion: v1
kind: Pod
metadata:
  name: web-a
  labels: {app: web, node: a}
  annotations: {backup.minik8s.io/pre-hook: '["true"]', backup.minik8s.io/post-hook: '["true"]'}
spec:
  nodeSelector: {kubernetes.io/hostname: a}
  hostname: web-a
  subdomain: peers
  containers:
    - name: web
      image: thecraftman/docker-demo
      ports: [{containerPort: 3000, hostPort: 8090}]
      volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
---
apiVersion: v1
kind: Pod
metadata:
  name: web-b
  labels: {app: web, node: b}
spec:
  nodeSelector: {kubernetes.io/hostname: b}
  containers:
    - name: web
      image: thecraftman/docker-demo
      ports: [{containerPort: 3000}]
      volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, secret: {secretName: users, items: [{key: auth, path: file}]}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: idle}
spec:
  replicas: 0
  selector: {matchLabels: {app: idle}}
  template:
    metadata: {labels: {app: idle}}
    spec: {containers: [{name: web, image: thecraftman/docker-demo}]}
---
apiVersion: v1
kind: Service
metadata:
  name: web-a
  annotations: {traefik.ingress.kubernetes.io/service.serversscheme: http}
spec: {type: NodePort, selector: {node: a}, ports: [{port: 80, targetPort: 3000, nodePort: 30080}]}
---
apiVersion: v1
kind: Service
metadata:
  name: web-b
  annotations: {service.kubernetes.io/topology-mode: Auto}
spec: {selector: {node: b}, ports: [{port: 80, targetPort: 3000}]}
---
apiVersion: v1
kind: Service
metadata: {name: peers}
spec: {clusterIP: None, selector: {app: web}}
---
apiVersion: v1
kind: Service
metadata:
  name: web
  annotations: {service.beta.kubernetes.io/load-balancer-source-ranges: 10.0.0.0/8}
spec:
  type: LoadBalancer
  allocateLoadBalancerNodePorts: false
  selector: {app: web}
  ports: [{port: 8080, targetPort: 3000}]
---
# Only this Ingress has a certificate of its own. The others get the cluster's default one.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  tls: [{hosts: [shop.apps.test], secretName: shop}]
  rules:
    - host: shop.apps.test
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8080}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: blog
  annotations:
    nginx.ingress.kubernetes.io/server-alias: news.apps.test
    nginx.ingress.kubernetes.io/from-to-www-redirect: "true"
    nginx.ingress.kubernetes.io/server-snippet: "location /closed { deny all; } rewrite ^/old/(.*) /$1 last;"
spec:
  rules:
    - host: blog.apps.test
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8080}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: api
  annotations: {nginx.ingress.kubernetes.io/use-regex: "true"}
spec:
  rules:
    - host: api.apps.test
      http:
        paths: [{path: /.*, pathType: ImplementationSpecific, backend: {service: {name: web, port: {number: 8080}}}}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: admin
  annotations:
    nginx.ingress.kubernetes.io/auth-type: basic
    nginx.ingress.kubernetes.io/auth-secret: users
    nginx.ingress.kubernetes.io/allowlist-source-range: 10.0.0.0/8
    nginx.ingress.kubernetes.io/limit-rps: "1000"
    nginx.ingress.kubernetes.io/force-ssl-redirect: "true"
spec:
  rules:
    - host: admin.apps.test
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8080}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: partner
  annotations: {nginx.ingress.kubernetes.io/auth-tls-secret: shop/shop}
spec:
  rules:
    - host: partner.apps.test
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8080}}}}]}
---
# Refused, for its snippet.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: legacy
  annotations: {nginx.ingress.kubernetes.io/configuration-snippet: "auth_basic staff;"}
spec:
  rules:
    - host: shop.apps.test
      http: {paths: [{path: /legacy, pathType: Prefix, backend: {service: {name: web, port: {number: 8080}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: canary
  annotations: {nginx.ingress.kubernetes.io/canary: "true", nginx.ingress.kubernetes.io/canary-weight: "50"}
spec:
  rules:
    - host: shop.apps.test
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web-b, port: {number: 80}}}}]}
---
# Its backend does not speak TLS, so only the plain HTTP route is observed.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: passthrough
  annotations: {nginx.ingress.kubernetes.io/ssl-passthrough: "true"}
spec:
  rules:
    - host: db.apps.test
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8080}}}}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: minik8s
  allowedListeners: {namespaces: {from: All}}
  listeners: [{name: low, port: 2200, protocol: TCP}, {name: high, port: 32400, protocol: TCP}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TCPRoute
metadata: {name: web}
spec: {parentRefs: [name: edge], rules: [backendRefs: [{name: web, port: 8080}]]}
---
# The isolated pods. Only the neighbor's web pods may reach them, whatever else leads there.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: ledger}
spec:
  podSelector: {matchLabels: {app: ledger}}
  ingress: [from: [podSelector: {matchLabels: {app: web}}]]
---
apiVersion: v1
kind: Pod
metadata:
  name: ledger-a
  labels: {app: ledger}
spec:
  nodeSelector: {kubernetes.io/hostname: a}
  hostname: ledger-a
  subdomain: ledgers
  containers:
    - name: web
      image: thecraftman/docker-demo
      command: [sh, -c, 'for n in `seq 0 99`; do echo balances >/www/$n; done; exec httpd -f -vv -p 3000 -h /www']
      ports: [{containerPort: 3000, hostPort: 8071}]
      readinessProbe: {httpGet: {path: /, port: 3000}, periodSeconds: 5, timeoutSeconds: 10, failureThreshold: 12}
---
apiVersion: v1
kind: Pod
metadata:
  name: ledger-b
  labels: {app: ledger}
spec:
  nodeSelector: {kubernetes.io/hostname: b}
  hostname: ledger-b
  subdomain: ledgers
  containers:
    - name: web
      image: thecraftman/docker-demo
      command: [sh, -c, 'for n in `seq 0 99`; do echo balances >/www/$n; done; exec httpd -f -vv -p 3000 -h /www']
      ports: [{containerPort: 3000, hostPort: 8071}]
      readinessProbe: {httpGet: {path: /, port: 3000}, periodSeconds: 5, timeoutSeconds: 10, failureThreshold: 12}
---
apiVersion: v1
kind: Service
metadata: {name: ledger}
spec: {type: LoadBalancer, selector: {app: ledger}, ports: [{port: 8070, targetPort: 3000, nodePort: 30070}]}
---
apiVersion: v1
kind: Service
metadata: {name: ledgers}
spec: {clusterIP: None, selector: {app: ledger}, ports: [port: 3000]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: ledger}
spec:
  rules:
    - host: ledger.apps.test
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: ledger, port: {number: 8070}}}}]}
