#!/bin/bash
# A stand-in for k3s, its kubectl and k3s-killall.sh. The cluster is minik8s, with k3s' service, kubeconfig, address
# ranges, class names and volumes, so it has neither containerd nor iptables rules. `make migration-volumes` covers
# those with Kubernetes as the source.
set -euo pipefail
PATH=/usr/local/bin:/usr/sbin:/usr/bin
readonly DATA=/var/lib/rancher/k3s CONFIG=/etc/rancher/k3s/config.yaml K3S_KUBECONFIG=/etc/rancher/k3s/k3s.yaml

# Reads the objects that k3s comes with from the input.
install_k3s() {
  mkdir -p ${CONFIG%/*} $DATA/agent
  printf 'tls-san: [homelab.example.com]\nnode-label: [room=basement]\n' >$CONFIG
  cat >/etc/systemd/system/k3s.service <<UNIT
[Service]
ExecStart=/usr/local/bin/k3s server
UNIT
  systemctl enable --now k3s
  # The class `traefik` must be served, and the built-in ingress is all that there is.
  sed 's,traefik.io/ingress-controller,minik8s.io/ingress,' | kubectl create -f -
  kubectl wait --for=create --for=condition=Ready "node/$HOSTNAME" --timeout=5m
}

# Does what the local-path provisioner does.
provision() {
  local namespace name uid size path
  kubectl get pvc --all-namespaces -o json | jq -r '.items[]
    | select(.spec.storageClassName == "local-path" and .status.phase == "Pending")
    | "\(.metadata | "\(.namespace) \(.name) \(.uid)") \(.spec.resources.requests.storage)"' |
    while read -r namespace name uid size; do
      path=$DATA/storage/pvc-${uid}_${namespace}_$name
      install -d -m 777 "$path"
      kubectl apply -f - <<YAML
apiVersion: v1
kind: PersistentVolume
metadata: {name: pvc-$uid, annotations: {pv.kubernetes.io/provisioned-by: rancher.io/local-path}}
spec:
  storageClassName: local-path
  accessModes: [ReadWriteOnce]
  capacity: {storage: $size}
  claimRef: {namespace: $namespace, name: $name, uid: $uid}
  local: {path: $path}
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [$HOSTNAME]}]
YAML
    done
}

case ${0##*/}:${1:-} in
kubectl:*) KUBECONFIG=${KUBECONFIG:-$K3S_KUBECONFIG} exec k3s-kubectl "$@" ;;
k3s:kubectl) exec kubectl "${@:2}" ;;
k3s:server)
  exec k3s-server server --config $CONFIG --node --data-dir $DATA/server --run-dir /run/k3s \
    --write-kubeconfig $K3S_KUBECONFIG --cluster-cidr 10.42.0.0/16 --service-cidr 10.43.0.0/16
  ;;
k3s:install) install_k3s ;;
k3s:provision) while sleep 1; do provision || true; done ;;
k3s-killall.sh:)
  systemctl stop k3s
  k3s-server stop --data-dir $DATA/server >/dev/null 2>&1
  ;;
*) echo "this double has no \`${0##*/} $*\`" >&2 && exit 1 ;;
esac
