# source: https://github.com/windoze95/cantinarr/pull/249
# cause: Service media injects MEDIA_PORT=tcp://..., which the program reads as its own port setting.
# step: k delete pods --all --grace-period=1 --wait=false
# check: logged media 'invalid syntax'
# expect: enableServiceLinks
apiVersion: v1
kind: Namespace
metadata: {name: service-link}
---
apiVersion: v1
kind: Service
metadata: {name: media}
spec: {selector: {app: media}, ports: [{port: 8585, targetPort: 8585}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: media}
spec:
  selector: {matchLabels: {app: media}}
  template:
    metadata: {labels: {app: media}}
    spec:
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          port=${MEDIA_PORT:-8585}
          if ! [ "$port" -gt 0 ] 2>/dev/null; then
            echo "invalid MEDIA_PORT: strconv.Atoi: parsing \"$port\": invalid syntax"
            exit 1
          fi
          exec httpd -f -p $port -h /www
        ports: [{containerPort: 8585}]
