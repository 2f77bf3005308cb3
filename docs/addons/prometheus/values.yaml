# Values for kube-prometheus-stack on minik8s. See ../prometheus.md.
# Only additionalScrapeConfigs is tested. The chart has not been rendered with this file.

# These components have no pods to select. Their rules and dashboards stay enabled, and use the jobs below.
kubeScheduler: {service: {enabled: false}, serviceMonitor: {enabled: false}}
kubeControllerManager: {service: {enabled: false}, serviceMonitor: {enabled: false}}
kubeProxy: {service: {enabled: false}, serviceMonitor: {enabled: false}}
coreDns: {service: {enabled: false}, serviceMonitor: {enabled: false}}

# alerts.yaml covers the store.
kubeEtcd: {enabled: false}

prometheus:
  prometheusSpec:
    # Each job keeps only its component's metrics, because some of the chart's rules add up all jobs.
    additionalScrapeConfigs:
    - job_name: kube-scheduler
      scheme: https
      authorization: {credentials_file: /var/run/secrets/kubernetes.io/serviceaccount/token}
      tls_config: {ca_file: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt, server_name: kubernetes}
      kubernetes_sd_configs: [{role: endpoints, namespaces: {names: [default]}}]
      relabel_configs: [{source_labels: [__meta_kubernetes_service_name], regex: kubernetes, action: keep}]
      metric_relabel_configs: [{source_labels: [__name__], regex: "(scheduler|process)_.*", action: keep}]
    - job_name: kube-controller-manager
      scheme: https
      authorization: {credentials_file: /var/run/secrets/kubernetes.io/serviceaccount/token}
      tls_config: {ca_file: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt, server_name: kubernetes}
      kubernetes_sd_configs: [{role: endpoints, namespaces: {names: [default]}}]
      relabel_configs: [{source_labels: [__meta_kubernetes_service_name], regex: kubernetes, action: keep}]
      metric_relabel_configs: [{source_labels: [__name__], regex: "(workqueue|process)_.*", action: keep}]
    - job_name: kube-proxy
      scheme: https
      authorization: {credentials_file: /var/run/secrets/kubernetes.io/serviceaccount/token}
      tls_config: {insecure_skip_verify: true}  # as in the chart's job for kubelets
      kubernetes_sd_configs: [{role: node}]
      metric_relabel_configs: [{source_labels: [__name__], regex: "(kubeproxy|process)_.*", action: keep}]
    - job_name: coredns
      scheme: https
      authorization: {credentials_file: /var/run/secrets/kubernetes.io/serviceaccount/token}
      tls_config: {insecure_skip_verify: true}  # as in the chart's job for kubelets
      kubernetes_sd_configs: [{role: node}]
      metric_relabel_configs: [{source_labels: [__name__], regex: "(coredns|process)_.*", action: keep}]
