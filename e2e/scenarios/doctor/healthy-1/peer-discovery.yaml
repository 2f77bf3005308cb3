# healthy: A member counts its peers by looking up ordinals until one does not exist.
# check: ready && logged ring 'members: 1'
apiVersion: v1
kind: Namespace
metadata: {name: peer-discovery}
---
apiVersion: v1
kind: Service
metadata: {name: ring}
spec:
  selector: {app: ring}
  ports: [{port: 7000, targetPort: 7000}]
  clusterIP: None
  publishNotReadyAddresses: true
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: ring}
spec:
  serviceName: ring
  selector: {matchLabels: {app: ring}}
  template:
    metadata: {labels: {app: ring}}
    spec:
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          httpd -p 7000 -h /www
          while sleep 20; do
            n=0
            while nc -w 3 ring-$n.ring 7000 </dev/null 2>/dev/null; do let n+=1; done
            echo "members: $n"
          done
        ports: [{containerPort: 7000}]
