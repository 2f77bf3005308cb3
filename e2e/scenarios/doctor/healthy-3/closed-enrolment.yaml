# healthy: Enrolment is closed between terms: its page answers 503 with Retry-After on purpose, its Deployment is scaled
# healthy: to zero, and its CronJob is suspended. The rest of the portal is open.
# step: ready && responds 200 /
# step: responds 503 /enrol
# check: ready && responds 200 / && responds 200 /timetable.html
# warns: ^failed-requests .*maintenance page
apiVersion: v1
kind: Namespace
metadata: {name: closed-enrolment}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: portal}
data:
  nginx.conf: |
    daemon off;
    user root;
    pid /tmp/nginx.pid;
    error_log stderr warn;
    events {}
    http {
      access_log /dev/stdout;
      server {
        listen 8080;
        location = /healthz { access_log off; return 200 "ok\n"; }
        root /site;
        default_type text/html;
        location /enrol {
          add_header Retry-After 86400 always;
          return 503 "Enrolment reopens next term.\n";
        }
      }
    }
---
apiVersion: v1
kind: ConfigMap
metadata: {name: portal-pages}
data:
  index.html: |
    <h1>Welcome</h1>
  timetable.html: |
    <h1>Timetable</h1>
---
apiVersion: v1
kind: ConfigMap
metadata: {name: enrolment}
data:
  app.py: |
    from flask import Flask

    app = Flask(__name__)

    @app.route('/enrol', methods=['GET', 'POST'])
    def enrol():
        return {'places': 30}

    @app.get('/healthz')
    def healthz():
        return 'ok'
---
apiVersion: v1
kind: Service
metadata: {name: portal}
spec:
  selector: {app: portal}
  ports:
  - {port: 8080, targetPort: 8080}
---
apiVersion: v1
kind: Service
metadata: {name: enrolment}
spec:
  selector: {app: enrolment}
  ports:
  - {port: 8000, targetPort: 8000}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: portal}
spec:
  selector:
    matchLabels: {app: portal}
  template:
    metadata:
      labels: {app: portal}
    spec:
      containers:
      - name: nginx
        image: nginx:1
        command: [nginx, -c, /config/nginx.conf]
        ports:
        - {containerPort: 8080}
        readinessProbe:
          httpGet: {path: /healthz, port: 8080}
          periodSeconds: 5
          timeoutSeconds: 3
        volumeMounts:
        - {name: config, mountPath: /config}
        - {name: pages, mountPath: /site}
      volumes:
      - name: config
        configMap: {name: portal}
      - name: pages
        configMap: {name: portal-pages}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: enrolment}
spec:
  replicas: 0
  selector:
    matchLabels: {app: enrolment}
  template:
    metadata:
      labels: {app: enrolment}
    spec:
      containers:
      - name: enrolment
        image: apps:1
        command: [python3, -m, gunicorn, '--bind=:8000', --pythonpath=/app, --preload, --access-logfile=-,
          'app:app']
        ports:
        - {containerPort: 8000}
        readinessProbe:
          httpGet: {path: /healthz, port: 8000}
          periodSeconds: 5
          timeoutSeconds: 3
        volumeMounts:
        - {name: code, mountPath: /app}
      volumes:
      - name: code
        configMap: {name: enrolment}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: count-places}
spec:
  schedule: '*/10 * * * *'
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        metadata:
          labels: {app: count-places}
        spec:
          restartPolicy: Never
          containers:
          - name: count
            image: busybox:1
            command: [wget, -qO-, 'http://enrolment:8000/enrol']
  suspend: true
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: closed-enrolment.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: portal
            port: {number: 8080}
