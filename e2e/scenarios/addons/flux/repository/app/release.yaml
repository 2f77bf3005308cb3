apiVersion: helm.toolkit.fluxcd.io/v2
kind: HelmRelease
metadata: {name: web}
spec:
  interval: 10s
  chart:
    spec:
      chart: ./chart
      sourceRef: {kind: GitRepository, name: demo}
  driftDetection: {mode: enabled}
  upgrade:
    remediation: {remediateLastFailure: true}
  values:
    message: first
    hook: 'true'
