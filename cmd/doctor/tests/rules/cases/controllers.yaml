- name: a failed Job
  objects:
  - Job: &failed {status: {conditions: [{type: Failed, status: "True"}]}}
  - &attempt
    Pod: {spec: {restartPolicy: Never}, status: {phase: Failed}}
    owner: Job
    state: {state: {terminated: {exitCode: 4}}}
  findings: [job-failed Job .. code 4]
- name: a Job that succeeded on a retry
  objects: [Job: {status: {conditions: [{type: Complete, status: "True"}]}}, *attempt]
- name: a CronJob that has succeeded since
  objects: [CronJob: {status: {lastSuccessfulTime: 5s ago}}, {Job: *failed, owner: CronJob}, *attempt]
- name: a CronJob whose last run failed
  objects: [CronJob: {status: {lastSuccessfulTime: 500s ago}}, {Job: *failed, owner: CronJob}, *attempt]
  findings: [job-failed CronJob]
- name: a quota
  objects:
  - ResourceQuota: {}
  - StatefulSet: {}
  - Service: {}
  - Event: &quota {reason: FailedCreate, message: "exceeded quota: web, used", involvedObject: &set {kind: StatefulSet}}
  findings: [quota-exceeded ResourceQuota .. affects Service StatefulSet;]
- name: a quota that was raised
  objects: [ResourceQuota: {}, StatefulSet: {status: {replicas: 1}}, Event: *quota]
- name: a missing ServiceAccount
  objects: [StatefulSet: {}, Event: {reason: FailedCreate, message: serviceaccount "a" not found, involvedObject: *set}]
  findings: [service-account-missing]
- name: a LimitRange
  objects: [StatefulSet: {}, Event: {reason: FailedCreate, message: maximum cpu usage per Pod, involvedObject: *set}]
  findings: [pod-rejected .. LimitRange]
- name: a webhook that blocks its own pods
  objects: &deadlock
  - ValidatingWebhookConfiguration: {}
  - Service: {}
  - StatefulSet: {}
  - Event: {reason: FailedCreate, message: failed calling webhook "check", involvedObject: *set}
  findings: [webhook-unavailable Validating .. no ready pods .. affects Service StatefulSet;]
- name: an unreadable webhook
  forbidden: [ValidatingWebhookConfiguration]
  objects: *deadlock
  findings: [webhook-unavailable StatefulSet]
- name: a webhook whose pod has a problem
  objects:
  - ValidatingWebhookConfiguration: {}
  - Service: {}
  - {Pod: {}, state: {state: {waiting: {reason: ErrImagePull}}}}
  findings: [image-pull .. affects Service ValidatingWebhookConfiguration;]
- name: a working webhook behind a default deny
  objects: [ValidatingWebhookConfiguration: {}, Service: {}, Pod: {}, NetworkPolicy: {}]
- name: a paused rollout
  objects: [Deployment: {spec: {paused: true}}]
  findings: [Warning rollout-stuck .. rollout resume]
- name: an autoscaler that waits for its first metrics
  objects:
  - HorizontalPodAutoscaler:
      status:
        conditions:
        - {type: ScalingActive, status: "False", reason: FailedGetResourceMetric, lastTransitionTime: 9s ago}
- name: an autoscaler without its custom metric
  objects:
  - HorizontalPodAutoscaler:
      status: {conditions: [{type: ScalingActive, status: "False", reason: FailedGetPodsMetric}]}
  findings: [autoscaler .. FailedGetPodsMetric]
- name: a finalizer holds a namespace
  objects:
  - Namespace: &terminating {metadata: {name: shop, deletionTimestamp: 90s ago}}
  - Widget: {metadata: {deletionTimestamp: 90s ago, finalizers: [orphan, a/b]}}
  findings: [finalizer-stuck Widget .. affects Namespace; .. /finalizers/1 .. "test" .. "remove"]
- name: a finalizer at work
  objects: [Widget: {metadata: {deletionTimestamp: 1s ago, finalizers: [a/b]}}]
- name: a namespace without a visible cause
  objects: [Namespace: *terminating]
  findings: [namespace-stuck]
- name: an APIService holds a namespace
  objects:
  - APIService: {status: {conditions: [{type: Available, status: "False"}]}}
  - Namespace:
      metadata: {deletionTimestamp: 90s ago}
      status: {conditions: [{type: NamespaceDeletionDiscoveryFailure, status: "True"}]}
  findings: [api-service-unavailable .. affects Namespace;]
- name: custom resources with usual and unusual statuses
  objects: [Widget: {status: {conditions: [{type: Ready, status: "False"}]}}, Widget: {status: fine}]
  findings: [Warning resource-not-ready]
- name: a broken pod at the partition
  objects:
  - StatefulSet: {spec: {updateStrategy: {rollingUpdate: {partition: 1}}}, status: {updateRevision: new}}
  - &outdated {Pod: {metadata: {name: web-1}}, owner: StatefulSet, state: {state: {waiting: {reason: ErrImagePull}}}}
  findings: [image-pull .. delete it]
- name: a broken pod below the partition, which counts from the first ordinal
  objects:
  - StatefulSet:
      spec: {ordinals: {start: 1}, updateStrategy: {rollingUpdate: {partition: 1}}}
      status: {updateRevision: new}
  - *outdated
  findings: ["image-pull .. !delete it"]
