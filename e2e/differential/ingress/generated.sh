#!/bin/bash
# Sends generated requests for generated route tables through our ingress, and through nginx or Traefik. Each has a
# host of its own. The client and the backends run on the router.
#
# usage: generated.sh MINIK8S TRAEFIK LOGS SEED REQUESTS [FIRST-ROUND]
set -euo pipefail
[ $# -ge 5 ] || { sed -n '2,5s/^# \?//p' "$0" >&2; exit 2; }
binary=$(realpath "$1") traefik=$(realpath "$2") logs=$(realpath -m "$3") here=$(dirname "$(realpath "$0")")
# shellcheck source=../../lib/cluster.sh
. "$here/../../lib/cluster.sh"

readonly API_PORT=8001
# Traefik reads no Middleware until it can list all its kinds.
readonly TRAEFIK_KINDS=(IngressRoute IngressRouteTCP IngressRouteUDP Middleware MiddlewareTCP ServersTransport
  ServersTransportTCP TLSOption TLSStore TraefikService)

define_kind() { # KIND
  cat <<END
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: ${1,,}s.traefik.io}
spec:
  group: traefik.io
  scope: Namespaced
  names: {kind: $1, plural: ${1,,}s}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
END
}

isolate "$@"
# A layout without images: no pod runs.
touch "$CLUSTER_DIR/names.txt"
prepare_cluster "$CLUSTER_DIR"
cd "$CLUSTER_DIR"

power_on server
for kind in "${TRAEFIK_KINDS[@]}"; do define_kind "$kind"; done | kubectl create --filename - >/dev/null
kubectl wait --for condition=Established --timeout "${TIMEOUT_SECONDS}s" crd --all >/dev/null
power_on node-1
kubectl proxy --address "$ROUTER" --port $API_PORT --accept-hosts "^$ROUTER\$" &>"$logs/kubectl-proxy.log" &
expect 'the API is proxied' curl --silent --fail "http://$ROUTER:$API_PORT/readyz"

cp "$here/generated.conf" nginx.conf
boot node-2

# The providers' settings are those of Traefik's Helm chart, which k3s installs.
boot node-3
start node-3 "$traefik" --global.checknewversion=false --entrypoints.web.address=:80 \
  --providers.providersthrottleduration=200ms --providers.kubernetesingress.allowemptyservices \
  --providers.kubernetes{ingress,crd}.{endpoint="http://$ROUTER:$API_PORT",throttleduration=200ms}
# For forwardAuth.
on node-3 sh -c "echo $ROUTER auth.default.svc.cluster.local >>/etc/hosts"

python3 -Bu "$here/generated.py" --api "$ROUTER:$API_PORT" --backends "$ROUTER" --ours "${ADDRESS[node-1]}" \
  --nginx "${ADDRESS[node-2]}" --traefik "${ADDRESS[node-3]}" --out "$logs/failures.txt" \
  --nginx-netns "/proc/$(<hosts/node-2/pid)/ns/net" \
  --seed "$4" --requests "$5" --first-round "${6:-0}"
