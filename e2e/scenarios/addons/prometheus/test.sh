# shellcheck shell=bash
# Prometheus runs on node-1 with the manual's scrape jobs and alerts, while a pod, a volume and node-2 fail.

: "${here:?}" "${out:?}" "${work:?}"
MANUAL=$here/../../../../docs/addons/prometheus
# The operator's alerts look back 5 minutes, so they may be pending for that long after Prometheus has started.
SETTLE_TIMEOUT_SECONDS=420

addon_install() {
  local file
  kubectl apply --server-side -f "$out/operator/bundle.yaml" >/dev/null
  kubectl apply --kustomize "$out/kube-state-metrics/standard"
  move_to_node_1 default prometheus-operator
  move_to_node_1 kube-system kube-state-metrics
  sed '1,/additionalScrapeConfigs:/d; s/^    //' "$MANUAL/values.yaml" |
    kubectl create secret generic scrape-configs --from-file jobs.yaml=/dev/stdin
  apply_rules operator <"$out/operator/mixin/alerts.yaml"
  apply_rules kube-state-metrics <"$out/kube-state-metrics/prometheus-alerting-rules/alerts.yaml"
  for file in "$out"/operator/rbac/{prometheus/prometheus-*,prometheus-operator/*-service-monitor}.yaml \
    "$MANUAL/alerts.yaml" "$here"/{rules,monitors,prometheus}.yaml; do
    kubectl apply -f "$file"
  done
  expect 'Prometheus is available' kubectl wait --for=condition=Available prometheus/main
  expect 'it stores samples' has_result up
  echo $((EPOCHSECONDS + 1)) >"$work/installed"
}

addon_verify() {
  local now=$EPOCHSECONDS job node_count=${#NODES[@]}
  local -A targets=(
    [apiserver]=1 [kube-scheduler]=1 [kube-controller-manager]=1
    [kubelet]=$((3 * node_count)) [kube-proxy]=$node_count [coredns]=$node_count
    [kube-state-metrics]=2 [prometheus-operator]=1 [prometheus-operated]=1
  )
  apply_rules marker <<<"groups: [{name: marker, rules: [{record: marker, expr: vector($now)}]}]"
  kubectl create configmap "marker-$now"
  expect 'the operator passes a changed rule to Prometheus' has_result "marker == $now"
  expect 'kube-state-metrics reports a new object' has_result "kube_configmap_info{configmap='marker-$now'}"
  # Samples from before a restart do not count.
  for job in "${!targets[@]}"; do
    expect "the targets of $job are up" \
      has_result "sum(up{job='$job'} and timestamp(up) > $now) == ${targets[$job]}"
  done
  expect 'the first samples are still stored' has_result "up @ $(<"$work/installed")"
  expect 'all rules evaluate' prints '^\["ok"\]$' api rules '[.groups[].rules[].health] | unique'
  expect 'no alert fires' prints '^$' alerts firing
}

addon_check() {
  local query
  check_pod
  check_volume
  check_api_service
  while read -r query; do expect "there is data for $query" has_result "$query"; done <"$here/queries.txt"
  check_node
  addon_verify
  TIMEOUT_SECONDS=$SETTLE_TIMEOUT_SECONDS expect 'no alert is pending' prints '^$' alerts 'pending|firing'
}

check_pod() {
  kubectl run crash --image busybox -- false
  expect 'a crashing pod raises its alert' fires_only PodCrashing 'pod="crash"'
  kubectl delete pod crash
}

check_volume() {
  kubectl apply -f "$here/full-volume.yaml"
  expect 'a full volume raises its alert' fires_only VolumeFull 'persistentvolumeclaim="full"'
  kubectl delete -f "$here/full-volume.yaml"
}

check_api_service() {
  kubectl apply -f - <<YAML
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.example.org}
spec:
  {group: example.org, version: v1, groupPriorityMinimum: 1, versionPriority: 1, insecureSkipTLSVerify: true,
   service: {namespace: default, name: missing}}
YAML
  expect 'an unavailable APIService raises its alert' fires_only AggregatedAPIDown 'name="v1.example.org"'
  kubectl delete apiservice v1.example.org
}

check_node() {
  power_off node-2
  expect 'a lost node raises its alerts' fires_only 'NodeNotReady TargetDown' 'alertname="NodeNotReady",node="node-2"'
  power_on node-2
}

move_to_node_1() { # NAMESPACE DEPLOYMENT
  kubectl -n "$1" patch "deployment/$2" \
    --patch 'spec: {template: {spec: {nodeSelector: {kubernetes.io/hostname: node-1}}}}'
  expect "$2 runs on node-1" kubectl -n "$1" rollout status --timeout 10s "deployment/$2"
}

# Reads a rule file from standard input.
apply_rules() { # NAME
  kubectl apply -f - <<YAML
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {name: $1}
spec:
$(sed 's/^/  /')
YAML
}

fires_only() { # SORTED-NAMES LABEL-MATCHERS
  prints "^$1$" alerts firing && has_result "ALERTS{alertstate='firing',$2}"
}

# The hosts share the disk of this machine, which may really be filling up.
alerts() { # STATE-PATTERN
  api alerts "[.alerts[] | select(.state | test(\"$1\")) | .labels.alertname] - [\"Minik8sDiskFillingUp\"]
    | unique | join(\" \")"
}

has_result() { api "query?query=$(jq -rn --arg query "$1" '$query | @uri')" '.result[0]'; }

api() { # PATH JQ-FILTER
  kubectl get --request-timeout 20s --raw "/api/v1/namespaces/default/pods/prometheus-main-0:9090/proxy/api/v1/$1" |
    jq -cer ".data | $2"
}
