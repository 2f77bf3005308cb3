# Alerts on the metrics that kube-prometheus-stack's rules use, without their delays.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {name: failures}
spec:
  groups:
  - name: failures
    rules:
    - {alert: TargetDown, expr: up == 0}
    - {alert: NodeNotReady, expr: 'kube_node_status_condition{condition="Ready",status="true"} == 0'}
    - {alert: PodCrashing, expr: 'kube_pod_container_status_waiting_reason{reason="CrashLoopBackOff"} == 1'}
    - {alert: VolumeFull, expr: kubelet_volume_stats_available_bytes / kubelet_volume_stats_capacity_bytes < 0.03}
    - {alert: AggregatedAPIDown, expr: aggregator_unavailable_apiservice == 1}
    - {alert: RequestsTerminated, expr: 'rate(apiserver_request_terminations_total[1m]) > 1'}
    - {alert: CertificateExpiring, expr: 'apiserver_client_certificate_expiration_seconds_bucket{le=~"604800.*"} > 0'}
    - alert: DeploymentStuck
      expr: |
        kube_deployment_spec_replicas > kube_deployment_status_replicas_available
        or kube_deployment_metadata_generation != kube_deployment_status_observed_generation
    - alert: StatefulSetStuck
      expr: |
        kube_statefulset_replicas != kube_statefulset_status_replicas_ready
        or kube_statefulset_metadata_generation != kube_statefulset_status_observed_generation
        or (kube_statefulset_status_current_revision unless kube_statefulset_status_update_revision)
