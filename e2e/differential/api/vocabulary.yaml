# Values that the OpenAPI schemas do not list.

# One string of each common format, in the order in which they are tried for a field that Kubernetes rejects.
wellFormed: [b, example.com/a, 10.0.0.1, /a, 10.0.0.0/24, a.example.com, "fd00::1", cpu, "true", "'a'", "0", Aa,
  "https://a.example.com/a", "a:1", 1.2.3, metadata.name, limits.cpu, 0f1e2d3c-0000-4000-8000-0123456789ab,
  "iqn.2001-04.com.example:a", UTC]

# Strings that most formats reject.
malformed: ["A b", "/../a b\\:,=%\t", " a"]

# Strings at the edge of some format.
borderline: [a, A, "a ", " ", a_b, _a, a-, -a, a., ., .., ..a, ../a, a/../b, a//b, a/b/c, "*", "*.a.b", 1a, é, "a\nb",
  kubernetes.io/a, 50%, 101%, "-1", "+1", "01", 010.0.0.1, 0.0.0.0, 127.0.0.1, 224.0.0.1, 239.0.0.1, "FD00:0::1",
  "::ffff:10.0.0.1", 10.0.0.1/24, "fd00::/64", "{}"]

quantities: ["0", "-1", "1", "2", 500m, "0.0005", 1n, 0.1Gi, 1.5Ki, 1024Mi, "1e3", 1000k, "+1", ".5", 1 Gi, 1K, "", 1.5]

# Base64 of: nothing, a, 1, "a", [], {} and null. The last is not base64.
bytes: ["", YQ==, MQ==, ImEi, W10=, e30=, bnVsbA==, a]

keys: ["", "A b", A, a_b, .., a/b/c, kubernetes.io/a, example.com/a]

resources: [cpu, memory, CPU, storage, ephemeral-storage, pods, hugepages-2Mi, hugepages-x, requests.cpu, limits.memory,
  requests.example.com/a, count/pods]

# By the end of `Type.field`.
fields:
  .image: &images
    - a:latest
    - a:1
    - a.example.com:5000/a
    - a@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
    - a:latest@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
  .reference: *images
  .fieldPath: [metadata.uid, metadata.labels, "metadata.labels['a']", "metadata.annotations['A b']", spec.nodeName,
    spec.host, spec.restartPolicy, status.phase, status.podIPs, status.hostIPs]
  ResourceFieldSelector.resource: [requests.memory, limits.ephemeral-storage, limits.hugepages-2Mi]
  .medium: [Memory, HugePages, HugePages-2Mi]
  .schedule: ["@hourly", "@every 1h", "TZ=UTC * * * * *", "*/0 * * * *", "0 0 ? JAN MON", "* * * * 7"]
  .operator: [In, NotIn, Exists, DoesNotExist]
  Condition.status: ["True", "False", Unknown]
  JobCondition.type: [Complete, Failed, FailureTarget, SuccessCriteriaMet, Suspended]
  Secret.type: [kubernetes.io/dockercfg, kubernetes.io/dockerconfigjson, kubernetes.io/ssh-auth, kubernetes.io/tls,
    kubernetes.io/service-account-token, bootstrap.kubernetes.io/token]

# The annotations that Kubernetes defines, by kind, with typical values. Those of Pod also go into pod templates.
annotations:
  Pod:
    container.apparmor.security.beta.kubernetes.io/c: &profiles
      [runtime/default, docker/default, unconfined, localhost/a, localhost/, localhost/../a]
    container.apparmor.security.beta.kubernetes.io/absent: [runtime/default]
    container.seccomp.security.alpha.kubernetes.io/c: *profiles
    seccomp.security.alpha.kubernetes.io/pod: *profiles
    controller.kubernetes.io/pod-deletion-cost: ["1", "-1", "+1", "01", "2147483648"]
    kubectl.kubernetes.io/default-container: [c]
    kubernetes.io/config.mirror: [a]
    kubernetes.io/ingress-bandwidth: [1M]
    scheduler.alpha.kubernetes.io/tolerations: ['[{"key":"a","operator":"Exists"}]', '[{"key":"A b"}]']
  Node:
    node.alpha.kubernetes.io/ttl: ["0"]
    scheduler.alpha.kubernetes.io/taints: ['[{"key":"a","effect":"NoSchedule"}]', '[{"key":"A b"}]', '[{"key":1}]']
    scheduler.alpha.kubernetes.io/preferAvoidPods:
      - '{"preferAvoidPods":[{}]}'
      - '{"preferAvoidPods":[{"podSignature":{"podController":{"controller":true}}}]}'
      - '{"preferAvoidPods":[{"podSignature":{"podController":{"controller":false}}}]}'
  Service:
    service.beta.kubernetes.io/load-balancer-source-ranges: [10.0.0.0/8, " 10.0.0.0/8, fd00::/64", 10.0.0.1, 10.0.0.1/8]
    service.kubernetes.io/topology-aware-hints: [Auto, Disabled]
    service.kubernetes.io/topology-mode: [Auto, Disabled]
  Endpoints:
    endpoints.kubernetes.io/last-change-trigger-time: ["2026-01-01T00:00:00Z"]
    endpoints.kubernetes.io/over-capacity: [truncated]
  Secret:
    kubernetes.io/service-account.name: [default]
  ServiceAccount:
    kubernetes.io/enforce-mountable-secrets: ["true"]
  PersistentVolume: &volume
    volume.beta.kubernetes.io/mount-options: [ro]
    volume.beta.kubernetes.io/storage-class: [local]
  PersistentVolumeClaim: *volume
  StorageClass:
    storageclass.kubernetes.io/is-default-class: ["true"]
  Ingress:
    kubernetes.io/ingress.class: [a]
  IngressClass:
    ingressclass.kubernetes.io/is-default-class: ["true"]
  DaemonSet:
    deprecated.daemonset.template.generation: ["2", "-1"]
  Deployment:
    deployment.kubernetes.io/revision: ["2"]
    deprecated.deployment.rollback.to: ["2", "-1"]
  HorizontalPodAutoscaler:
    autoscaling.alpha.kubernetes.io/behavior: ['{"ScaleUp":{"StabilizationWindowSeconds":-1}}']
    autoscaling.alpha.kubernetes.io/metrics: ['[{"type":"Pods","pods":{"metricName":"a","targetAverageValue":"1"}}]']
    autoscaling.alpha.kubernetes.io/scale-up-tolerance: ["0.1"]
