#!/bin/bash
# A webhook in a pod that is slow, dead, unknown to its authority, asks itself, talks garbage or patches what it must not; and an
# aggregated server that does the first four. Each time the error has to name it and the reason, and all else has to work. Ends with 1
# otherwise. Needs Go and openssl, too.
# usage: webhooks.sh MINIK8S
set -euo pipefail
bin=$(readlink -f "${1:?usage: webhooks.sh MINIK8S}"); here=$(readlink -f "$(dirname "$0")"); node=webhooks
. "$here/lib.sh"
mkdir "$dir/hook"; CGO_ENABLED=0 go build -o "$dir/hook/webhook" "$here/webhook.go"
certify() { # NAME-OF-CERTIFICATE NAME-OF-KEY
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=hook -addext subjectAltName=DNS:hook.default.svc \
    -addext basicConstraints=CA:FALSE -out "$dir/hook/$1" -keyout "$dir/hook/$2" 2>/dev/null
}
certify crt key; certify other other-key

host_up; registry_up; cluster_up
soon k get serviceaccount default
k create rolebinding hook --clusterrole edit --serviceaccount default:default >/dev/null
k create -f - >/dev/null <<<'kind: ClusterRole
apiVersion: rbac.authorization.k8s.io/v1
metadata: {name: things}
rules: [{apiGroups: [things.example.org], resources: [things], verbs: [get]}]'
k create clusterrolebinding things --clusterrole things --serviceaccount default:default >/dev/null
k run hook --image=busybox:latest --port 8443 --expose --override-type strategic --overrides "{\"spec\": {
  \"terminationGracePeriodSeconds\": 0, \"volumes\": [{\"name\": \"hook\", \"hostPath\": {\"path\": \"$dir/hook\"}}],
  \"containers\": [{\"name\": \"hook\", \"volumeMounts\": [{\"name\": \"hook\", \"mountPath\": \"/hook\"}]}]}}" --command -- /hook/webhook >/dev/null

ask_at() { # PATH [AUTHORITY]
  k apply -f - >/dev/null <<Y
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: hook}
webhooks:
- name: hook.example.org
  clientConfig: {service: {namespace: default, name: hook, port: 8443, path: /$1}, caBundle: $(base64 -w0 "$dir/hook/${2:-crt}")}
  rules: [{operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [configmaps]}]
  admissionReviewVersions: [v1]
  sideEffects: None
  timeoutSeconds: 2
Y
}
serve_things() { # AUTHORITY CONDITION
  k apply -f - >/dev/null <<Y
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.things.example.org}
spec: {group: things.example.org, version: v1, groupPriorityMinimum: 100, versionPriority: 100,
  service: {namespace: default, name: hook, port: 8443}, caBundle: $(base64 -w0 "$dir/hook/$1")}
Y
  k wait apiservice/v1.things.example.org --for "condition=Available=$2" --timeout 60s >/dev/null
}
failed=0
unserved() { # WHAT PATTERN
  local said verdict=ok
  said=$(k get --raw "/apis/things.example.org/v1/things/$1" 2>&1) && verdict=FAIL
  [[ $said == *$2* ]] && k create secret generic "things-$1" >/dev/null || verdict=FAIL
  echo "$verdict aggregated, $1: $said"; [ $verdict = ok ] || failed=1
}
refused() { # WHAT REASON
  local said verdict=ok
  said=$(k create configmap "$1" 2>&1) && verdict=FAIL
  [[ $said == *hook.example.org*"$2"* ]] && k create secret generic "$1" >/dev/null || verdict=FAIL
  echo "$verdict $1: $said"; [ $verdict = ok ] || failed=1
}
ask_at fine; soon k create configmap fine
ask_at slow; refused slow 'context deadline exceeded'
ask_at garbage; refused garbage 'not valid JSON'
ask_at patch; refused patch metadata.namespace
ask_at loop; refused loop 'context deadline exceeded'
ask_at fine other; refused stranger 'failed to verify certificate'
ask_at fine; soon k create configmap fine-again
serve_things other False; unserved stranger 'hook.default.svc*failed to verify certificate'
# At a client's limit of requests in flight, the 429 has no body.
serve_things crt True; unserved loop '@(TooManyRequests|hook.default.svc*did not respond within)'
unserved slow 'hook.default.svc*did not respond within'
k delete pod hook >/dev/null; refused dead 'no endpoints available'
unserved dead 'no endpoints available*hook'
exit $failed
