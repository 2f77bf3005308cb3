apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, clusterIP: 10.96.0.80, selector: {app: web}, ports: [{port: 80, nodePort: 30080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: web.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  containers:
  - {name: main, image: nginx, imagePullPolicy: Never}
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: nginx
    imagePullPolicy: Never
    command: [sh, -c]
    args:
    - |
      status() { curl --silent --insecure --max-time 10 --output /dev/null --write-out '%{http_code}' "$1"; }
      while sleep 3; do
        echo "service=`status 10.96.0.80` dns=`status web` api=`status https://$KUBERNETES_SERVICE_HOST/version`"
      done
