# These apply only to the namespaces that the test creates.
apiVersion: policies.kyverno.io/v1
kind: ValidatingPolicy
metadata: {name: require-app}
spec:
  validationActions: [Deny]
  matchConstraints:
    namespaceSelector: {matchLabels: {kyverno-demo: "true"}}
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
  validations:
  - {expression: "object.metadata.?labels.app.orValue('test') != 'test'", message: the label app must name the app}
---
# Kyverno turns this one into a ValidatingAdmissionPolicy, which the API server evaluates.
apiVersion: policies.kyverno.io/v1
kind: ValidatingPolicy
metadata: {name: no-node-ports}
spec:
  validationActions: [Deny]
  autogen: {podControllers: {controllers: []}, validatingAdmissionPolicy: {enabled: true}}
  matchConstraints:
    namespaceSelector: {matchLabels: {kyverno-demo: "true"}}
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [services]}]
  validations: [{expression: "object.spec.type != 'NodePort'", message: node ports are not allowed}]
---
# Merging into the list of containers takes its key from the API server's OpenAPI v3 document.
apiVersion: policies.kyverno.io/v1
kind: MutatingPolicy
metadata: {name: add-region}
spec:
  autogen: {podControllers: {controllers: []}}
  matchConstraints:
    namespaceSelector: {matchLabels: {kyverno-demo: "true"}}
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
  mutations:
  - patchType: ApplyConfiguration
    applyConfiguration:
      expression: >-
        Object{spec: Object.spec{containers: object.spec.containers.map(container, Object.spec.containers{
          name: container.name, env: [Object.spec.containers.env{name: "REGION", value: "north"}]})}}
---
apiVersion: policies.kyverno.io/v1
kind: GeneratingPolicy
metadata: {name: copy-settings}
spec:
  evaluation: {synchronize: {enabled: true}}
  matchConstraints:
    namespaceSelector: {matchLabels: {kyverno-demo: "true"}}
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [namespaces]}]
  variables: [{name: source, expression: 'resource.get("v1", "configmaps", "kyverno-source", "settings")'}]
  generate: [expression: "generator.apply(object.metadata.name, [variables.source])"]
---
# The older kind resolves kinds and subresources through discovery.
apiVersion: kyverno.io/v1
kind: ClusterPolicy
metadata: {name: demo}
spec:
  background: false
  rules:
  - name: limit-scale
    match: {any: [resources: {kinds: [Deployment/scale], namespaces: [kyverno-demo]}]}
    validate: {failureAction: Enforce, message: at most two replicas, pattern: {spec: {=(replicas): "<=2"}}}
  - name: deny-shell
    match: {any: [resources: {kinds: [Pod/exec], namespaces: [kyverno-demo]}]}
    validate:
      failureAction: Enforce
      message: shells are not allowed
      deny: {conditions: {any: [{key: "{{ request.object.command[0] }}", operator: Equals, value: sh}]}}
  - name: record-creator
    match: {any: [resources: {kinds: [ConfigMap], names: [note], namespaces: [kyverno-demo]}]}
    mutate: {patchStrategicMerge: {data: {creator: "{{ request.userInfo.username }}"}}}
  - name: add-quota
    match: {any: [resources: {kinds: [Namespace], selector: {matchLabels: {kyverno-demo: "true"}}}]}
    generate:
      apiVersion: v1
      kind: ResourceQuota
      name: pods
      namespace: "{{ request.object.metadata.name }}"
      synchronize: true
      data: {spec: {hard: {pods: "10"}}}
