# Healthy objects that belong together. Cases override single fields.
Pod:
  metadata: {labels: {app: web}}
  spec: {nodeName: web, schedulerName: default-scheduler, restartPolicy: Always, containers: [{name: app, image: web}]}
  status:
    phase: Running
    conditions: [{type: Ready, status: "True"}]
    containerStatuses: [{name: app, ready: true, started: true, state: {running: {startedAt: 90s ago}}}]
Deployment: &workload
  spec: {replicas: 1, template: {metadata: {labels: {app: web}}}}
ReplicaSet: *workload
StatefulSet: *workload
Service:
  spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080, protocol: TCP}]}
Ingress:
  spec: {rules: [{http: {paths: [{backend: {service: {name: web, port: {number: 80}}}}]}}]}
NetworkPolicy:
  spec: {policyTypes: [Ingress]}
Node:
  status: {conditions: [{type: Ready, status: "True"}]}
Lease:
  metadata: {namespace: kube-node-lease}
  spec: {leaseDurationSeconds: 40}
Event:
  type: Warning
  count: 3
  lastTimestamp: 2s ago
  involvedObject: {kind: Pod, namespace: shop, name: web, fieldPath: "spec.containers{app}"}
PersistentVolumeClaim:
  spec: {storageClassName: web}
  status: {phase: Pending}
HorizontalPodAutoscaler:
  spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}}
ValidatingWebhookConfiguration:
  webhooks: [{name: check, failurePolicy: Fail, clientConfig: {service: {namespace: shop, name: web, port: 80}}}]
HelmChart:
  metadata: {finalizers: [minik8s.io/helm-uninstall]}
