#!/bin/bash
# Imports applications from the reference cluster, exports them again, and applies the export to that cluster and to an
# empty one. The reference cluster has no node, and minik8s a hollow one, so no image is needed.
#
# usage: run.sh MINIK8S REFERENCE_PROGRAMS [DIRECTORY...]    the manifests below each directory are copied too
set -euo pipefail
here=$(dirname "$(realpath "$0")") binary=$(realpath "$1") programs=$(realpath "$2") applications=("${@:3}")
dir=$(mktemp -d)
export ORACLE=$dir/reference ORACLE_NETNS=m8s-migration-$$ KUBECACHEDIR=$dir/cache MINIK8S_CONFIG=/dev/null
readonly CLUSTER=$here/../../reference/cluster.sh CHART=$here/../../tests/hosts/chart
readonly SOURCE=$ORACLE/run/admin.kubeconfig TARGET=$dir/data/kubeconfig.yaml
# More than one page of a list.
readonly CONFIG_MAPS=520
# shellcheck source=lib.sh
. "$here/lib.sh"
trap '"$CLUSTER" down; rm -rf "$dir"' EXIT

inside() { "$CLUSTER" in "$@"; }
reference() { inside kubectl "$@"; }
target() { inside kubectl --kubeconfig "$TARGET" "$@"; }
minik8s() { inside "$binary" "$@" --data-dir "$dir/data" </dev/null; }
import() { minik8s import --kubeconfig "$dir/reader.kubeconfig" "$@"; }
field() { "$1" -n shop get "$2" --ignore-not-found -o "jsonpath={$3}"; } # CLUSTER OBJECT PATH

application_manifests() {
  local file
  cat "$here/../../manifests/web-app.yaml"
  [ ${#applications[@]} != 0 ] || return 0
  find "${applications[@]}" -name '*.yaml' -o -name '*.yaml.sed' | sort | while read -r file; do
    printf '\n---\n'
    # CoreDNS ships its manifest as a template.
    sed s/CLUSTER_DNS_IP/10.96.0.10/ "$file"
  done
}

# Each has one string that a YAML writer can get wrong.
config_maps() {
  jq -n --argjson count $CONFIG_MAPS '
    ["", "y", "off", "0755", "1_000", "1e3", "1:30", "2001-01-01", "~", "<<", "=", "a: b #c", " a\nb\n\n", "\n", "\n a",
      "a\n---\nb", "\ta\n", "a\r\n", "\u2028", "\ufeff", "\ud83d\ude00", "a  b " * 40] as $texts
    | range($count)
    | {apiVersion: "v1", kind: "ConfigMap", metadata: {namespace: "texts", name: "text-\(.)"},
      data: {on: $texts[. % ($texts | length)]}}'
}

# Prints the applications without what each cluster assigns. CoreDNS belongs to the distribution.
content() { # CLUSTER
  {
    "$1" get -f "$dir/applications.yaml" --ignore-not-found -o json
    "$1" -n texts get configmaps,serviceaccounts -o json
    "$1" -n shop get statefulset/db service/{db,web} ingress/web secret/password sa/default till/web job/running -o json
  } | jq -S '.items[] | select(.metadata.name | test("^((system:)?coredns|kube-dns|kube-root-ca.crt)$") | not)
    | .metadata |= {namespace, name, labels}
    | if .spec.clusterIP == "None" then . else del(.spec.clusterIP, .spec.clusterIPs) end
    | del(.status, (.. | objects | .["controller-uid", "batch.kubernetes.io/controller-uid"]))'
}

expect_same_content() { # CLUSTER
  content "$1" | diff -u "$dir/content.json" - || fail "the applications differ in the $1 cluster"
}

fill_source() {
  local namespace owner
  application_manifests >"$dir/applications.yaml"
  for namespace in shop texts $(sed -n 's/^  namespace: //p' "$dir/applications.yaml" | sort -u); do
    reference get namespace "$namespace" 2>/dev/null || reference create namespace "$namespace"
  done
  inside helm install web "$CHART" -n shop
  reference apply --server-side -f "$here/source.yaml" -f "$dir/applications.yaml"
  config_maps | reference create --validate=false -f -
  owner=$(reference -n shop get till web -o json |
    jq '{apiVersion, kind, controller: true} + (.metadata | {name, uid})')
  reference -n shop patch secret password -p "{\"metadata\": {\"ownerReferences\": [$owner]}}"
  eventually reference -n shop wait --for=condition=Complete job/finished
  eventually reference -n shop wait --for='jsonpath={.status.phase}=Bound' pvc --all
  content reference >"$dir/content.json"

  # The import runs as a user who cannot write.
  reference create clusterrole reader --verb=get,list --resource='*.*'
  reference create clusterrolebinding reader --clusterrole=reader --user=reader
  sed 's/user: {/&as: reader, /' "$SOURCE" >"$dir/reader.kubeconfig"
  sed 's/user: {/&as: stranger, /' "$SOURCE" >"$dir/stranger.kubeconfig"
}

start_target() {
  minik8s server --bind 127.0.0.1:7443 --service-cidr 10.43.0.0/16 >"$dir/server.log" 2>&1 &
  eventually target get ingressclass minik8s
  inside "$binary" agent --join https://127.0.0.1:7443 --token-file "$dir/data/token" --hollow 1 \
    --data-dir "$dir/hollow" >"$dir/agent.log" 2>&1 &
}

changes_nothing_without_confirmation() {
  prints 0 'PersistentVolumeClaim shop/data-db-0: volume data is not copied' import --dry-run --yes
  prints 0 'StorageClass local-path -> local' import --dry-run -n shop --storage-class local-path=local
  prints 1 'add --yes' import
  prints 1 'no namespace typo' import --yes -n typo
  prints 1 'the same cluster' minik8s import --yes --kubeconfig "$TARGET"
  prints 1 'not a minik8s cluster' minik8s import --yes --kubeconfig "$TARGET" --target-kubeconfig "$SOURCE"
  prints 1 'Secret objects in the cluster: forbidden' minik8s import --yes --kubeconfig "$dir/stranger.kubeconfig"
  expect '' field target namespace/shop .kind
}

continues_after_a_kill() {
  local pid
  nsenter "--net=/var/run/netns/$ORACLE_NETNS" "$binary" import --yes -n texts --data-dir "$dir/data" \
    --kubeconfig "$dir/reader.kubeconfig" >/dev/null 2>&1 &
  pid=$!
  eventually target -n texts wait --for=create configmap/text-0
  # A fast machine has finished by now.
  { kill -KILL $pid && wait $pid; } 2>/dev/null || true
  prints 0 'Already in the target' import --yes -n texts
  expect '' target -n texts get configmaps -o 'jsonpath={..managedFields[?(@.manager=="minik8s-import")]}'
  expect '' field target namespace/shop .kind
}

continues_after_a_refused_object() {
  target create namespace shop >/dev/null
  target -n shop create quota full --hard=services.nodeports=0 >/dev/null
  eventually target -n shop wait --for='jsonpath={.status.used}' quota/full
  prints 1 'cannot create Service shop/web' import --yes
  cat "$dir/output"
  target -n shop delete quota full >/dev/null
  prints 0 'Imported 1 object.' import --yes
}

imports_the_applications() {
  expect_same_content target
  expect '' target -n kube-system get secret/k3s-serving deploy/coredns sa/job-controller pv/pvc-1 --ignore-not-found
  expect '' field target job/finished .kind
  expect '' field target secret/password '.metadata.managedFields[?(@.manager=="minik8s-import")]'
  expect shop field target namespace/default .metadata.labels.team
  expect local.minik8s.io field target storageclass/local-path .provisioner
  expect minik8s.io/ingress field target ingressclass/traefik .spec.controller
  expect "$(field target till/web .metadata.uid)" field target secret/password '.metadata.ownerReferences[0].uid'
  eventually target -n shop wait --for='jsonpath={.status.phase}=Bound' pvc/media pvc/data-db-0
  eventually target -n shop wait --for=condition=Available deploy/web
  eventually target -n shop wait --for='jsonpath={.data.token}' secret/token
  [ "$(field target secret/token .data.token)" != "$(field reference secret/token .data.token)" ] || fail "same token"
  prints 0 'Nothing to import' import
  ! grep -A20 Different "$dir/output" || fail "a second import finds differences"
}

exports_private_files() {
  prints 0 Exported minik8s export "$dir/export"
  sed -n '/^Leave out/,$p' "$dir/output"
  expect '' find "$dir/export" -perm /077
  prints 1 'not empty' minik8s export "$dir/export"
}

# With `create`, because kube-apiserver rejects or changes these characters in any server-side apply.
exports_control_characters() {
  local text=$'a\x7f\xc2\x85b'
  target -n kube-public create configmap controls "--from-literal=text=$text" >/dev/null
  prints 0 'Exported 1 object ' minik8s export "$dir/controls" -n kube-public
  expect "$text" reference create -f "$dir/controls" -o 'jsonpath={.data.text}'
}

keeps_a_helm_upgrade() {
  prints 0 'REVISION: 2' inside helm --kubeconfig "$TARGET" upgrade web "$CHART" -n shop --set replicas=2
  prints 0 'not overwritten' import --yes
  expect 2 field target deploy/web .spec.replicas
}

export_applies_to_the_source() {
  reference apply --server-side -f "$dir/export" >/dev/null
  expect_same_content reference
}

export_applies_to_an_empty_cluster() {
  "$CLUSTER" up
  eventually reference get serviceaccount default
  reference apply --server-side -f "$dir/export/00_customresourcedefinition.yaml" >/dev/null
  eventually reference wait --for=condition=Established crd --all
  reference apply --server-side -f "$dir/export" >/dev/null
  expect_same_content reference
}

mkdir "$ORACLE"
ln -s "$programs" "$ORACLE/bin"
"$CLUSTER" up
fill_source >/dev/null
start_target
for check in changes_nothing_without_confirmation continues_after_a_kill continues_after_a_refused_object \
  imports_the_applications exports_private_files exports_control_characters keeps_a_helm_upgrade \
  export_applies_to_the_source export_applies_to_an_empty_cluster; do
  $check
  echo "ok: $check (at $SECONDS s)"
done
