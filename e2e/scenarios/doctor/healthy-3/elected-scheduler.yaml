# healthy: Two replicas compete for a Lease. One does the work, and the other keeps logging that it is not the leader.
# step: ready
# check: ready && logged scheduler 'dispatched' && logged scheduler 'failed to acquire lease'
apiVersion: v1
kind: Namespace
metadata: {name: elected-scheduler}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: scheduler}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: scheduler}
rules:
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [get, create, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: scheduler}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: scheduler}
subjects:
- {kind: ServiceAccount, name: scheduler, namespace: elected-scheduler}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: scheduler}
data:
  app.py: |
    import os
    import time
    import requests

    ACCOUNT = '/var/run/secrets/kubernetes.io/serviceaccount'
    ME = os.environ['POD_NAME']
    LEASES = f'/apis/coordination.k8s.io/v1/namespaces/{os.environ["POD_NAMESPACE"]}/leases'

    def call(method, path, body=None):
        with open(f'{ACCOUNT}/token') as file:
            headers = {'Authorization': f'Bearer {file.read()}'}
        url = f'https://kubernetes.default.svc{LEASES}{path}'
        return requests.request(method, url, json=body, headers=headers, verify=f'{ACCOUNT}/ca.crt', timeout=10)

    seen_version, seen_at = None, 0

    def acquire():
        global seen_version, seen_at
        now = time.strftime('%Y-%m-%dT%H:%M:%S.000000Z', time.gmtime())
        spec = {'holderIdentity': ME, 'leaseDurationSeconds': 60, 'renewTime': now}
        reply = call('GET', '/scheduler')
        if reply.status_code == 404:
            lease = {'apiVersion': 'coordination.k8s.io/v1', 'kind': 'Lease', 'metadata': {'name': 'scheduler'}}
            return call('POST', '', {**lease, 'spec': spec}).ok
        reply.raise_for_status()
        lease = reply.json()
        if lease['metadata']['resourceVersion'] != seen_version:
            seen_version, seen_at = lease['metadata']['resourceVersion'], time.monotonic()
        if lease['spec']['holderIdentity'] != ME and time.monotonic() - seen_at < 60:
            return False
        return call('PUT', '/scheduler', {**lease, 'spec': spec}).ok

    while True:
        try:
            print('dispatched the due reminders' if acquire() else 'failed to acquire lease scheduler, standing by')
        except requests.RequestException as error:
            print('cannot read the lease:', error)
        time.sleep(10)
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: scheduler}
spec:
  replicas: 2
  selector:
    matchLabels: {app: scheduler}
  template:
    metadata:
      labels: {app: scheduler}
    spec:
      serviceAccountName: scheduler
      terminationGracePeriodSeconds: 2
      containers:
      - name: scheduler
        image: apps:1
        command: [python3, -u, /app/app.py]
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef: {fieldPath: metadata.name}
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef: {fieldPath: metadata.namespace}
        volumeMounts:
        - {name: code, mountPath: /app}
      volumes:
      - name: code
        configMap: {name: scheduler}
