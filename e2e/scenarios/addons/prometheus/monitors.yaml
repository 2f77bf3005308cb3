# These select the same Services, and set the same job labels, as kube-prometheus-stack's.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {name: apiserver}
spec:
  jobLabel: component
  selector: {matchLabels: {component: apiserver, provider: kubernetes}}
  endpoints:
  - port: https
    scheme: https
    bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
    tlsConfig: {caFile: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt, serverName: kubernetes}
---
# The operator maintains this Service and its Endpoints.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {name: kubelet}
spec:
  namespaceSelector: {matchNames: [kube-system]}
  selector: {matchLabels: {k8s-app: kubelet}}
  endpoints:
  - &kubelet
    port: https-metrics
    scheme: https
    honorLabels: true
    bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
    tlsConfig: {insecureSkipVerify: true}
    relabelings: [{sourceLabels: [__metrics_path__], targetLabel: metrics_path}]
  - {<<: *kubelet, path: /metrics/cadvisor}
  - {<<: *kubelet, path: /metrics/probes}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {name: kube-state-metrics}
spec:
  namespaceSelector: {matchNames: [kube-system]}
  selector: {matchLabels: {app.kubernetes.io/name: kube-state-metrics}}
  endpoints: [{port: http-metrics, honorLabels: true}, {port: telemetry}]
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {name: prometheus}
spec:
  selector: {matchLabels: {operated-prometheus: "true"}}
  endpoints: [{port: web}]
