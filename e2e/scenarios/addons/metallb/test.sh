# shellcheck shell=bash
# MetalLB replaces the built-in load balancer, and announces an address to the router by ARP.

: "${out:?}"
SERVER_FLAGS+=(--disable servicelb --disable-agent)
POOL=10.77.0.100-10.77.0.109
SERVICE_ADDRESS=10.77.0.105

addon_install() {
  kubectl apply -f "$out/metallb-native.yaml" >/dev/null
  expect "MetalLB's webhook accepts a pool" apply_pool main
  kubectl -n metallb-system apply -f - <<YAML
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata: {name: main}
YAML
  kubectl create namespace metallb-demo
  demo create deployment web --image nginx
  demo expose deployment web --port 80 --type LoadBalancer --load-balancer-ip $SERVICE_ADDRESS
}

addon_verify() {
  expect 'the speakers are ready' kubectl -n metallb-system rollout status --timeout 10s daemonset/speaker
  expect 'the Service has only the requested address' prints "^$SERVICE_ADDRESS$" addresses web
  ip neighbour flush to $SERVICE_ADDRESS
  expect 'the router reaches it' request $SERVICE_ADDRESS
}

addon_check() {
  local version
  version=$(field .metadata.resourceVersion -n metallb-demo service/web)
  expect 'the webhook rejects an overlapping pool' prints 'denied.*overlaps' apply_pool overlapping
  check_local_policy
  check_failover
  expect 'no controller has rewritten the Service' prints "^$version$" \
    field .metadata.resourceVersion -n metallb-demo service/web
}

check_local_policy() {
  demo expose deployment web --name local --port 80 --type LoadBalancer \
    --overrides '{"spec": {"externalTrafficPolicy": "Local"}}'
  expect 'a second Service with the same port gets an address' prints "^${POOL%-*}$" addresses local
  expect "the policy Local keeps the client's address" prints " saw $ROUTER$" request "${POOL%-*}"
}

check_failover() {
  local failing=node-1 surviving=node-2
  is_announced_by $failing >/dev/null || failing=node-2 surviving=node-1
  demo patch deployment/web --patch "spec: {template: {spec: {nodeName: $surviving}}}"
  expect "the backend runs on $surviving" prints "^$surviving$" field '.items[*].spec.nodeName' -n metallb-demo pods
  expect "$failing announces the address and forwards requests" is_announced_by $failing
  power_off $failing
  expect "$surviving takes over the address" is_announced_by $surviving
}

is_announced_by() { # NODE
  request $SERVICE_ADDRESS && prints "$(mac_address "${ADDRESS[$1]}")" ip neighbour show to $SERVICE_ADDRESS
}

apply_pool() { # NAME
  kubectl -n metallb-system apply -f - <<YAML
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {name: $1}
spec: {addresses: [$POOL]}
YAML
}

request() { curl --silent --show-error --fail --max-time 2 "http://$1/"; }
addresses() { field '.status.loadBalancer.ingress[*].ip' -n metallb-demo "service/$1"; }
demo() { kubectl --namespace metallb-demo "$@"; }
