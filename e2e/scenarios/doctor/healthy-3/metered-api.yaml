# healthy: A public API answers 401 without a key, 422 to bad input, and 429 when a client exceeds its search quota.
# step: ready && responds 200 '/v1/forecast?city=Oslo' -H 'X-Key: demo-key'
# step: responds 401 '/v1/forecast?city=Oslo'
# step: responds 422 /v1/forecast -H 'X-Key: demo-key'
# step: responds 429 /v1/search -H 'X-Key: demo-key'
# check: ready && responds 200 '/v1/forecast?city=Oslo' -H 'X-Key: demo-key'
apiVersion: v1
kind: Namespace
metadata: {name: metered-api}
---
apiVersion: v1
kind: Secret
metadata: {name: api-keys}
stringData: {keys: 'demo-key,partner-key'}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: weather}
data:
  app.py: |
    import os
    from flask import Flask, abort, request

    app = Flask(__name__)
    keys = os.environ['API_KEYS'].split(',')

    @app.before_request
    def authenticate():
        if request.path != '/healthz' and request.headers.get('X-Key') not in keys:
            app.logger.warning('authentication failed: missing or invalid API key')
            abort(401)

    @app.get('/v1/forecast')
    def forecast():
        return {'city': request.args.get('city') or abort(422), 'celsius': 11}

    @app.get('/v1/search')
    def search():
        return {'cities': ['Oslo']}

    @app.get('/healthz')
    def healthz():
        return 'ok'
---
apiVersion: v1
kind: ConfigMap
metadata: {name: gateway}
data:
  nginx.conf: |
    daemon off;
    user root;
    pid /tmp/nginx.pid;
    error_log stderr warn;
    events {}
    http {
      access_log /dev/stdout;
      limit_req_zone $http_x_key zone=search:1m rate=1r/m;
      limit_req_status 429;
      server {
        listen 8080;
        location = /healthz { access_log off; return 200 "ok\n"; }
        location /v1/search {
          limit_req zone=search;
          proxy_pass http://weather:8000;
        }
        location / { proxy_pass http://weather:8000; }
      }
    }
---
apiVersion: v1
kind: Service
metadata: {name: weather}
spec:
  selector: {app: weather}
  ports:
  - {port: 8000, targetPort: 8000}
---
apiVersion: v1
kind: Service
metadata: {name: gateway}
spec:
  selector: {app: gateway}
  ports:
  - {port: 8080, targetPort: 8080}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: weather}
spec:
  selector:
    matchLabels: {app: weather}
  template:
    metadata:
      labels: {app: weather}
    spec:
      containers:
      - name: weather
        image: apps:1
        command: [python3, -m, gunicorn, '--bind=:8000', --pythonpath=/app, --preload, --access-logfile=-,
          'app:app']
        ports:
        - {containerPort: 8000}
        env:
        - name: API_KEYS
          valueFrom:
            secretKeyRef: {name: api-keys, key: keys}
        readinessProbe:
          httpGet: {path: /healthz, port: 8000}
          periodSeconds: 5
          timeoutSeconds: 3
        volumeMounts:
        - {name: code, mountPath: /app}
      volumes:
      - name: code
        configMap: {name: weather}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: gateway}
spec:
  selector:
    matchLabels: {app: gateway}
  template:
    metadata:
      labels: {app: gateway}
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
      volumes:
      - name: config
        configMap: {name: gateway}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: metered-api.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: gateway
            port: {number: 8080}
