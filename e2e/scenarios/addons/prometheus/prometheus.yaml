apiVersion: monitoring.coreos.com/v1
kind: Prometheus
metadata: {name: main}
spec:
  version: v3.15.1
  serviceAccountName: prometheus
  nodeSelector: {kubernetes.io/hostname: node-1}
  scrapeInterval: 10s
  evaluationInterval: 10s
  ruleSelector: {}
  serviceMonitorSelector: {}
  additionalScrapeConfigs: {name: scrape-configs, key: jobs.yaml}
  securityContext: {runAsUser: 1000, fsGroup: 2000}
  storage:
    volumeClaimTemplate:
      metadata: {annotations: {backup.minik8s.io/exclude: "true"}}
      spec: {resources: {requests: {storage: 1Gi}}}
