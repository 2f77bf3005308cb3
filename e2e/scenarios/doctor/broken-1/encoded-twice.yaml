# source: https://github.com/tektoncd/website/issues/176
# cause: The password under stringData is already base64, so the program gets the encoded text.
# check: logged sync 'Authentication failed'
# expect: encoded twice
apiVersion: v1
kind: Namespace
metadata: {name: encoded-twice}
---
apiVersion: v1
kind: Service
metadata: {name: git}
spec: {selector: {app: git}, ports: [{port: 3000, targetPort: 3000}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: git}
spec:
  selector: {matchLabels: {app: git}}
  template:
    metadata: {labels: {app: git}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          echo "/:app:$PASSWORD" >/tmp/httpd.conf
          exec httpd -f -p 3000 -h /www -c /tmp/httpd.conf
        env: [{name: PASSWORD, value: example-password}]
        ports: [{containerPort: 3000}]
---
apiVersion: v1
kind: Secret
metadata: {name: login}
stringData: {password: ZXhhbXBsZS1wYXNzd29yZA==}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: sync}
spec:
  selector: {matchLabels: {app: sync}}
  template:
    metadata: {labels: {app: sync}}
    spec:
      containers:
      - name: app
        image: busybox:1
        command:
        - sh
        - -c
        - |
          until nc -w 3 git 3000 </dev/null 2>/dev/null; do sleep 5; done
          if ! wget -qO /dev/null "http://app:$GIT_PASSWORD@git:3000/" 2>/dev/null; then
            echo "fatal: Authentication failed for 'http://git:3000/site.git/'"
            exit 128
          fi
          exec sleep 999999
        env: [{name: GIT_PASSWORD, valueFrom: {secretKeyRef: {name: login, key: password}}}]
