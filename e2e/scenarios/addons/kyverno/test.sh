# shellcheck shell=bash
# Kyverno validates, mutates and generates by policies.yaml, and audits by its chart of the Pod Security Standards.

: "${here:?}" "${out:?}"

addon_install() {
  kubectl apply --server-side -f "$out/install-latest-testing.yaml" >/dev/null
  allow_cleanup
  expect "Kyverno's controllers are available" kubectl -n kyverno wait --for=condition=Available deployments --all
  kubectl create namespace kyverno-source
  kubectl -n kyverno-source create configmap settings --from-literal color=red
  expect 'the policies are accepted' kubectl apply -f "$here/policies.yaml"
  expect 'the ClusterPolicy is ready' kubectl wait --for=condition=Ready clusterpolicy/demo
  expect 'the other policies are ready' kubectl wait --for=jsonpath=.status.conditionStatus.ready=true \
    validatingpolicy/require-app mutatingpolicy/add-region generatingpolicy/copy-settings
  create_namespace kyverno-demo
  expect 'pods are mutated' prints REGION dry_run run web --image nginx --labels app=web -o yaml
  demo create deployment web --image nginx
}

addon_verify() {
  local namespace=kyverno-$EPOCHSECONDS
  expect 'a pod without the label is denied' prints 'denied.*must name the app' dry_run run web --image nginx
  expect 'a pod with it is admitted and mutated' prints REGION dry_run run web --image nginx --labels app=web -o yaml
  expect "a Deployment's pod runs with the mutation" prints REGION=north demo exec deployment/web -- env
  expect 'a namespace is admitted' create_namespace "$namespace"
  expect 'it gets a copy of the ConfigMap' prints '^red$' field .data.color -n "$namespace" configmap/settings
  expect 'it gets a ResourceQuota' prints '^10$' field .status.hard.pods -n "$namespace" resourcequota/pods
  kubectl delete --wait=false namespace "$namespace"
  expect 'it can be deleted' prints NotFound kubectl get namespace "$namespace"
}

addon_check() {
  check_admission
  check_synchronization
  check_reports
  check_cleanup
  check_outage
}

check_admission() {
  expect 'the rule for pods covers Deployments' prints 'denied.*must name the app' \
    dry_run create deployment test --image nginx
  expect 'a rule covers the scale subresource' prints 'at most two replicas' dry_run scale deployment/web --replicas 3
  expect 'a rule covers exec' prints 'shells are not allowed' demo exec deployment/web -- sh -c true
  expect 'a mutation sees the user' prints 'creator: alice' \
    dry_run create configmap note -o yaml --as alice --as-group system:masters
  expect 'a generated ValidatingAdmissionPolicy denies' prints 'ValidatingAdmissionPolicy.*node ports are not allowed' \
    dry_run create service nodeport web --tcp 80
}

check_synchronization() {
  kubectl -n kyverno-source patch configmap/settings --patch '{"data": {"color": "blue"}}'
  expect 'a copy follows its source' prints '^blue$' field .data.color -n kyverno-demo configmap/settings
  demo delete --wait=false configmap/settings resourcequota/pods
  expect 'deleted objects are generated again' demo get configmap/settings resourcequota/pods
}

check_reports() {
  local uid
  uid=$(demo run host --image nginx --labels app=host --overrides '{"spec": {"hostIPC": true}}' \
    -o 'jsonpath={.metadata.uid}')
  helm install policies "$out/kyverno-policies" --namespace kyverno >/dev/null
  expect 'a background scan reports the one violation of an existing pod' prints '^disallow-host-namespaces$' \
    field '.results[?(@.result=="fail")].policy' -n kyverno-demo "policyreport/$uid"
  demo delete --wait=false pod/host
  expect 'the report is deleted with the pod' prints NotFound demo get "policyreport/$uid"
  helm uninstall policies --namespace kyverno
}

check_cleanup() {
  demo create configmap temporary
  demo label configmap/temporary cleanup.kyverno.io/ttl=2s
  expect 'an object is deleted after its time to live' prints NotFound demo get configmap/temporary
}

check_outage() {
  local create_pod=(dry_run run web --image nginx --labels app=web)
  kubectl cordon "${NODES[@]}"
  kubectl -n kyverno delete pods --selector app.kubernetes.io/component=admission-controller
  expect 'without Kyverno, pods are refused' prints 'failed calling webhook' "${create_pod[@]}"
  kubectl uncordon "${NODES[@]}"
  expect 'they are admitted when it is back' "${create_pod[@]}"
}

allow_cleanup() {
  kubectl create clusterrole cleanup-configmaps --verb get,list,watch,delete --resource configmaps
  kubectl label clusterrole cleanup-configmaps rbac.kyverno.io/aggregate-to-cleanup-controller=true
}

create_namespace() { # NAME
  kubectl create -f - <<YAML
apiVersion: v1
kind: Namespace
metadata: {name: $1, labels: {kyverno-demo: 'true'}}
YAML
}

demo() { kubectl --namespace kyverno-demo "$@"; }
dry_run() { demo "$@" --dry-run=server; }
