# Alerts for minik8s itself. See ../../operate/monitoring.md. Without the operator, use `spec` as a rule file.
# `make addons` checks that they evaluate and are silent on a healthy cluster, but makes none of them fire.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: minik8s
  labels:
    release: monitoring  # kube-prometheus-stack loads only rules with the name of its Helm release
spec:
  groups:
  - name: minik8s
    rules:
    - alert: Minik8sNoLeader
      expr: etcd_server_has_leader{job="apiserver"} == 0
      for: 1m
      labels: {severity: critical}
      annotations:
        summary: "The server {{ $labels.instance }} has no leader, and accepts no writes."
    - alert: Minik8sServerUnreachable
      expr: min by (name) (minik8s_server_reachable) == 0
      for: 5m
      labels: {severity: warning}
      annotations:
        summary: "The leader cannot reach the server {{ $labels.name }}."
    - alert: Minik8sLeaderUnstable
      expr: changes(etcd_server_is_leader{job="apiserver"}[15m]) > 4
      for: 5m
      labels: {severity: warning}
      annotations:
        summary: "The server {{ $labels.instance }} keeps losing leadership. Check its disk and network."
    - alert: Minik8sComponentStalled
      expr: minik8s_component_stalled == 1
      for: 10m
      labels: {severity: warning}
      annotations:
        summary: "{{ $labels.component }} on {{ $labels.instance }} makes no progress."
    - alert: Minik8sDiskFillingUp
      expr: minik8s_server_disk_available_bytes / minik8s_server_disk_size_bytes < 0.1
      for: 15m
      labels: {severity: warning}
      annotations:
        summary: "The disk of the server {{ $labels.instance }} is over 90% full."
    - alert: Minik8sDiskFull
      expr: minik8s_server_disk_full == 1
      for: 1m
      labels: {severity: critical}
      annotations:
        summary: "The disk of the server {{ $labels.instance }} is full."
    - alert: Minik8sStoreFillingUp
      expr: max(minik8s_store_quota_used_bytes / etcd_server_quota_backend_bytes) > 0.7
      for: 15m
      labels: {severity: warning}
      annotations:
        summary: "The store has used over 70% of its quota."
    - alert: Minik8sStoreFull
      expr: max(minik8s_store_quota_exceeded) == 1
      for: 1m
      labels: {severity: critical}
      annotations:
        summary: "The store has reached its quota, and accepts no new objects."
    - alert: Minik8sEtcdAlarm
      expr: max by (alarm) (minik8s_datastore_alarm) == 1
      for: 1m
      labels: {severity: critical}
      annotations:
        summary: "The external etcd has the alarm {{ $labels.alarm }}."
    - alert: Minik8sEtcdNotCompacted
      expr: max(minik8s_datastore_compaction_failed) == 1
      for: 15m
      labels: {severity: warning}
      annotations:
        summary: "The external etcd cannot be compacted, and will fill up."
    - alert: Minik8sClaimsNotBackedUp
      expr: max(minik8s_backup_unprotected_claims) > 0
      for: 1h
      labels: {severity: warning}
      annotations:
        summary: "{{ $value }} claims are in no backup, or only in one on the data's disk. See minik8s doctor."
    - alert: Minik8sBackupOld
      expr: |
        time() - (max(minik8s_backup_last_complete_timestamp_seconds) > 0) > 2 * 86400
        or max(minik8s_backup_last_complete_timestamp_seconds) > time() + 300
      for: 30m
      labels: {severity: warning}
      annotations:
        summary: "The last complete backup is over two days old, or dated in the future."
    - alert: Minik8sBackupFailing
      expr: max by (schedule) (minik8s_backup_consecutive_failures) > 0
      for: 1h
      labels: {severity: warning}
      annotations:
        summary: "The last scheduled {{ $labels.schedule }} failed or is incomplete."
    - alert: Minik8sBackupRehearsalFailed
      expr: max by (schedule) (minik8s_backup_rehearsal_failed) == 1
      for: 30m
      labels: {severity: warning}
      annotations:
        summary: "A scheduled backup could not be restored in its rehearsal. See minik8s doctor."
    - alert: Minik8sScheduleOverdue
      expr: max by (schedule) (minik8s_backup_overdue) == 1 or minik8s_snapshot_overdue == 1
      for: 30m
      labels: {severity: warning}
      annotations:
        summary: "Scheduled backups or snapshots have stopped. See minik8s status."
    - alert: Minik8sCertificateExpiring
      expr: |
        min by (role, name) (minik8s_certificate_expiration_timestamp_seconds{role!="acme"}) - time() < 14 * 86400
        or min by (role, name) (minik8s_certificate_expiration_timestamp_seconds) - time() < 2 * 86400
      for: 1h
      labels: {severity: warning}
      annotations:
        summary: "The {{ $labels.role }} certificate {{ $labels.name }} expires soon."
    - alert: Minik8sAcmeOrdersFailing
      expr: sum(increase(minik8s_acme_orders_total{result="failed"}[24h])) > 3
      for: 15m
      labels: {severity: warning}
      annotations:
        summary: "ACME orders keep failing. See the events of Ingresses and Gateways."
