# shellcheck shell=bash
# Flux syncs repository/ from a Git server on the external host.

: "${here:?}" "${out:?}" "${work:?}"
readonly GIT_SERVER=${ADDRESS[external]}:8418

addon_install() {
  start_git_server
  cp -r "$out"/*-controller "$work"
  {
    printf 'namespace: flux-system\nresources:\n'
    printf -- '- %s\n' {source,kustomize,helm}-controller/{crd,rbac,manager}
  } >"$work/kustomization.yaml"
  kubectl create namespace flux-system
  kubectl label namespace flux-system pod-security.kubernetes.io/enforce=restricted
  kubectl apply --server-side --kustomize "$work" >/dev/null
  expect "Flux's controllers are available" kubectl -n flux-system wait --for=condition=Available deployments --all
  kubectl create namespace flux-demo
  demo apply -f - <<YAML
apiVersion: source.toolkit.fluxcd.io/v1
kind: GitRepository
metadata: {name: demo}
spec: {interval: 10s, url: "http://$GIT_SERVER/cgi-bin/git/repository", ref: {branch: main}}
---
apiVersion: kustomize.toolkit.fluxcd.io/v1
kind: Kustomization
metadata: {name: demo}
spec: {interval: 10s, path: ./app, prune: true, sourceRef: {kind: GitRepository, name: demo}}
YAML
  expect 'a HelmRelease from Git installs' has_condition Ready InstallSucceeded
}

addon_verify() {
  local revision=r$EPOCHSECONDS
  commit settings.env "s/=.*/=$revision/"
  commit release.yaml "s/message: .*/message: $revision/"
  expect 'Flux applies a new commit' prints "^$revision$" field .data.revision -n flux-demo configmap/settings
  expect 'the HelmRelease upgrades' runs_with "$revision"
  expect 'the HelmRelease is ready' has_condition Ready UpgradeSucceeded
}

addon_check() {
  check_no_false_drift
  check_drift
  check_rollback
  check_pruning
}

check_no_false_drift() {
  local objects=(-n flux-demo configmap/settings service/web) before object
  before=$(field '.items[*].metadata.resourceVersion' "${objects[@]}")
  for object in kustomization/demo helmrelease/web; do
    demo annotate $object reconcile.fluxcd.io/requestedAt=now --field-manager flux-client-side-apply
    expect "$object is reconciled on request" prints '^now$' field .status.lastHandledReconcileAt -n flux-demo $object
  done
  expect 'unchanged objects are not written' prints "^$before$" \
    field '.items[*].metadata.resourceVersion' "${objects[@]}"
  expect 'no drift is reported' prints '^$' drift_events
}

check_drift() {
  demo patch configmap/settings --patch '{"data": {"revision": "edited"}}'
  expect 'the Kustomization undoes an edit' prints '^r[0-9]+$' field .data.revision -n flux-demo configmap/settings
  demo scale deployment/web --replicas 0
  demo delete service/web
  expect 'the HelmRelease undoes scaling' prints '^1$' field .spec.replicas -n flux-demo deployment/web
  expect 'it restores a deleted Service' demo exec deployment/web -- curl --fail --max-time 5 web
  expect 'the drift is reported' prints '^event' drift_events
}

check_rollback() {
  local message
  message=$(field .spec.values.message -n flux-demo helmrelease/web)
  commit release.yaml "s/message: .*/message: broken/; s/hook: .*/hook: 'false'/"
  expect 'an upgrade with a failing hook is rolled back' has_condition Remediated RollbackSucceeded
  expect 'the previous values are in effect' runs_with "$message"
}

check_pruning() {
  commit kustomization.yaml /obsolete/d
  expect 'an object that leaves Git is deleted' prints NotFound demo get configmap/obsolete
  demo delete --wait=false kustomization/demo
  expect 'deleting the Kustomization uninstalls the release' prints '^$' \
    demo get kustomizations,helmreleases,deployments,services,secrets -o name
}

# Flux needs Git's smart protocol, so static files are not enough.
start_git_server() {
  cp -r "$here/repository" "$work"
  in_repository init --quiet --initial-branch main
  in_repository add .
  in_repository commit --quiet --message 'Add the app'
  install -D /dev/stdin "$work/www/cgi-bin/git" <<SCRIPT
#!/bin/sh
GIT_PROJECT_ROOT=$work GIT_HTTP_EXPORT_ALL=1 exec git http-backend
SCRIPT
  start external busybox httpd -f -p "$GIT_SERVER" -h "$work/www"
}

commit() { # FILE SED-SCRIPT
  sed -i "$2" "$work/repository/app/$1"
  in_repository commit --quiet --all --message "Change $1"
}

has_condition() { # TYPE REASON
  prints "\"reason\":\"$2\"" field ".status.conditions[?(@.type==\"$1\")]" -n flux-demo helmrelease/web
}

in_repository() {
  GIT_CONFIG_GLOBAL=/dev/null git -C "$work/repository" -c user.name=test -c user.email=test@example.org "$@"
}

demo() { kubectl --namespace flux-demo "$@"; }
runs_with() { prints "MESSAGE=$1" demo exec deployment/web -- env; }
drift_events() { demo get events --field-selector reason=DriftDetected -o name; }
