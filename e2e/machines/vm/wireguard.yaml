apiVersion: v1
kind: Pod
metadata: {name: b}
spec:
  nodeName: b
  containers: [{name: web, image: demo, imagePullPolicy: Never}]
---
apiVersion: v1
kind: Pod
metadata: {name: c, labels: {app: c}}
spec:
  nodeName: c
  containers: [{name: web, image: demo, imagePullPolicy: Never}]
---
apiVersion: v1
kind: Service
metadata: {name: c}
spec: {type: NodePort, clusterIP: 10.96.1.1, selector: {app: c}, ports: [{port: 3000, nodePort: 30080}]}
