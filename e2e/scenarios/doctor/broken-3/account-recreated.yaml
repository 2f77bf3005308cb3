# source: https://github.com/app-vitals/shipwright/pull/650
# cause: An upgrade deleted and recreated the pod's ServiceAccount. The pod's token is bound to the old UID, so the API
# cause: server rejects it, and the routes that call the API server return 401.
# step: ready && responds 200 /agents/reconcile -X POST
# step: k delete serviceaccount admin --ignore-not-found && k create serviceaccount admin
# check: ready && responds 200 /agents && responds 401 /agents/reconcile -X POST
apiVersion: v1
kind: Namespace
metadata: {name: account-recreated}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: admin}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: admin}
rules:
- apiGroups: [apps]
  resources: [deployments]
  verbs: [get, list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: admin}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: admin}
subjects:
- {kind: ServiceAccount, name: admin, namespace: account-recreated}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: admin}
data:
  app.py: |
    import requests
    from flask import Flask

    app = Flask(__name__)
    account = '/var/run/secrets/kubernetes.io/serviceaccount'
    token = open(f'{account}/token').read()
    namespace = open(f'{account}/namespace').read()

    @app.get('/agents')
    def agents():
        return {'agents': []}

    @app.post('/agents/reconcile')
    def reconcile():
        url = f'https://kubernetes.default.svc/apis/apps/v1/namespaces/{namespace}/deployments'
        reply = requests.get(url, headers={'Authorization': f'Bearer {token}'}, verify=f'{account}/ca.crt', timeout=5)
        if not reply.ok:
            return {'error': reply.reason}, reply.status_code
        return {'deployments': len(reply.json()['items'])}

    @app.get('/healthz')
    def healthz():
        return 'ok'
---
apiVersion: v1
kind: Service
metadata: {name: admin}
spec:
  selector: {app: admin}
  ports:
  - {port: 8000, targetPort: 8000}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: admin}
spec:
  selector:
    matchLabels: {app: admin}
  template:
    metadata:
      labels: {app: admin}
    spec:
      serviceAccountName: admin
      containers:
      - name: admin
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
        configMap: {name: admin}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: account-recreated.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: admin
            port: {number: 8000}
