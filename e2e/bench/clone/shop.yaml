# A web server that answers with the number of rows in the database. It starts once it has its certificate.
{apiVersion: example.test/v1, kind: Shop, metadata: {name: shop}, spec: {currency: EUR}}
---
{apiVersion: cert-manager.io/v1, kind: Issuer, metadata: {name: self-signed}, spec: {selfSigned: {}}}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: ca}
spec: {secretName: ca, isCA: true, commonName: ca, privateKey: {algorithm: ECDSA}, issuerRef: {name: self-signed}}
---
{apiVersion: cert-manager.io/v1, kind: Issuer, metadata: {name: ca}, spec: {ca: {secretName: ca}}}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: shop}
spec: {secretName: shop, dnsNames: [shop.test], privateKey: {algorithm: ECDSA}, issuerRef: {name: ca}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: shop}
data:
  index.cgi: |
    #!/bin/sh
    printf 'Content-Type: text/plain\r\n\r\n'
    exec psql -h db -Atc 'select count(*) from orders' 2>&1
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec: {type: LoadBalancer, selector: {app: shop}, ports: [{port: 8080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      # As PID 1, httpd ignores SIGTERM.
      terminationGracePeriodSeconds: 1
      containers:
      - name: shop
        image: postgres:15
        command: [httpd, -f, -p, '8080', -h, /shop]
        volumeMounts: [{name: scripts, mountPath: /shop/cgi-bin}, {name: tls, mountPath: /tls}]
      volumes:
      - {name: scripts, configMap: {name: shop, defaultMode: 0555}}
      - {name: tls, secret: {secretName: shop}}
