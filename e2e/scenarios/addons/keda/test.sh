# shellcheck shell=bash
# KEDA scales a Deployment and starts Jobs by the length of lists in Redis.

: "${out:?}"
readonly HPA=hpa/keda-hpa-worker API_SERVICE=apiservice/v1beta1.external.metrics.k8s.io
readonly METRIC=/apis/external.metrics.k8s.io/v1beta1/namespaces/keda-demo/s0-redis-tasks
readonly METRIC_QUERY="$METRIC?labelSelector=scaledobject.keda.sh/name=worker"

addon_install() {
  kubectl apply --server-side --kustomize "$out/config/default" >/dev/null
  kubectl create namespace keda-demo
  start_redis
  demo create deployment worker --image nginx
  expect "KEDA's components are available" kubectl -n keda wait --for=condition=Available deployments --all
  expect 'the external metrics API is available' kubectl wait --for=condition=Available $API_SERVICE
  create_scaled_object worker
  expect 'the ScaledObject is ready' demo wait --for=condition=Ready scaledobject/worker
  expect 'an idle Deployment scales to zero' has_workers 0
}

addon_verify() {
  expect 'Redis responds' prints PONG redis ping
  redis rpush tasks 1 >/dev/null
  expect 'one task scales from zero' has_workers 1
  redis rpush tasks {2..15} >/dev/null
  expect 'the external metrics API reports 15 tasks' prints '"value":"15"' kubectl get --raw "$METRIC_QUERY"
  expect 'the HPA scales to three' has_workers 3
  expect 'it reports the average' prints ' 5/5 \(avg\)' demo get $HPA
  redis ltrim tasks 0 9 >/dev/null
  expect 'the HPA scales down to two' has_workers 2
  redis del tasks >/dev/null
  expect 'an empty list scales to zero' has_workers 0
  expect 'the HPA leaves it there' prints ScalingDisabled field '.status.conditions[*].reason' -n keda-demo $HPA
  expect 'it reports no stale metric' prints '<unknown>/5' demo get $HPA
}

addon_check() {
  expect 'the webhook denies a second ScaledObject for the Deployment' \
    prints 'denied the request.*already managed' create_scaled_object second --dry-run=server
  expect 'metrics need authorization' prints Forbidden kubectl get --raw "$METRIC_QUERY" --as guest
  check_scaled_job
  check_fallback
  check_removal
}

check_scaled_job() {
  demo apply -f - <<YAML
apiVersion: keda.sh/v1alpha1
kind: ScaledJob
metadata: {name: consumer}
spec:
  pollingInterval: 2
  triggers: [$(trigger jobs 1)]
  jobTargetRef:
    template:
      spec:
        containers:
        - {name: pop, image: redis, command: [redis-cli, -h, redis, lpop, jobs], envFrom: [secretRef: {name: redis}]}
YAML
  expect 'three entries are queued' prints '^3$' redis rpush jobs a b c
  expect 'a ScaledJob empties the list' prints '^0$' redis llen jobs
  expect 'its Jobs complete' demo wait --for=condition=Complete jobs --all
  demo delete scaledjob/consumer
}

# LLEN fails on a key that holds a string.
check_fallback() {
  redis set tasks text >/dev/null
  expect 'a failing trigger scales to the fallback' has_workers 2
  redis del tasks >/dev/null
  expect 'it scales to zero once the trigger works' has_workers 0
}

check_removal() {
  demo delete --wait=false scaledobject/worker
  expect 'the HPA is deleted with the ScaledObject' prints NotFound demo get $HPA
  kubectl delete --wait=false namespace/keda-demo
  expect 'the namespace is deleted' prints NotFound kubectl get namespace/keda-demo
  kubectl delete --wait=false --kustomize "$out/config/default" >/dev/null
  expect 'KEDA uninstalls' prints NotFound kubectl get namespace/keda
}

start_redis() {
  demo create secret generic redis --from-literal REDISCLI_AUTH=test
  demo create service clusterip redis --tcp 6379
  demo create deployment redis --image redis -- redis-server --requirepass test --save ''
  demo apply -f - <<YAML
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata: {name: redis}
spec: {secretTargetRef: [{parameter: password, name: redis, key: REDISCLI_AUTH}]}
YAML
}

create_scaled_object() { # NAME [FLAG...]
  demo create "${@:2}" -f - <<YAML
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata: {name: $1}
spec:
  scaleTargetRef: {name: worker}
  pollingInterval: 2
  cooldownPeriod: 5
  maxReplicaCount: 4
  fallback: {failureThreshold: 1, replicas: 2}
  advanced: {horizontalPodAutoscalerConfig: {behavior: {scaleDown: {stabilizationWindowSeconds: 0}}}}
  triggers: [$(trigger tasks 5)]
YAML
}

trigger() { # LIST ENTRIES-PER-POD
  echo "{type: redis, authenticationRef: {name: redis}," \
    "metadata: {address: 'redis.keda-demo:6379', listName: $1, listLength: '$2'}}"
}

has_workers() { # COUNT
  demo get deployment/worker -o json |
    jq -ce "[.spec.replicas, .status.replicas // 0, .status.readyReplicas // 0] | ., all(. == $1)"
}

demo() { kubectl --namespace keda-demo "$@"; }
redis() { demo exec deployment/redis -- env REDISCLI_AUTH=test redis-cli "$@"; }
