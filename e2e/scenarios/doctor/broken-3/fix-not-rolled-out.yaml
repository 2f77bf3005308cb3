# source: https://github.com/wellCh4n/oops/pull/94
# cause: A bad release left a pod of the StatefulSet crashing. With the policy OrderedReady the controller waits for
# cause: that pod to be ready, so it never replaces it with the corrected release.
# step: ready
# step: k set env statefulset/shop RELEASE=r2
# step: logged shop ModuleNotFoundError
# step: k set env statefulset/shop RELEASE=r3
# step: sleep 15
# check: shows statefulset/shop 'value: r3' && shows pod/shop-0 'value: r2' && ! ready
apiVersion: v1
kind: Namespace
metadata: {name: fix-not-rolled-out}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: releases}
data:
  r1.py: |
    import http.server
    print('starting release r1')
    http.server.test(http.server.SimpleHTTPRequestHandler, port=8000, bind='0.0.0.0')
  r2.py: |
    import http.server
    print('starting release r2')
    import shop_payments
    http.server.test(http.server.SimpleHTTPRequestHandler, port=8000, bind='0.0.0.0')
  r3.py: |
    import http.server
    print('starting release r3')
    http.server.test(http.server.SimpleHTTPRequestHandler, port=8000, bind='0.0.0.0')
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec:
  clusterIP: None
  selector: {app: shop}
  ports:
  - {port: 8000, targetPort: 8000}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: shop}
spec:
  serviceName: shop
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
    spec:
      terminationGracePeriodSeconds: 2
      containers:
      - name: shop
        image: apps:1
        command: [python3, -u, /app/$(RELEASE).py]
        ports:
        - {containerPort: 8000}
        env:
        - {name: RELEASE, value: r1}
        readinessProbe:
          tcpSocket: {port: 8000}
          periodSeconds: 5
        workingDir: /tmp
        volumeMounts:
        - {name: code, mountPath: /app}
      volumes:
      - name: code
        configMap: {name: releases}
