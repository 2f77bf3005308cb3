# shellcheck shell=bash
# Traefik replaces the built-in ingress on ports 80 and 443.

: "${here:?}" "${work:?}"
SERVER_FLAGS+=(--disable-ingress)
HOST=web.example.org

addon_install() {
  kubectl apply -f "$here/traefik.yaml"
  kubectl create namespace traefik-demo
  demo create deployment web --image nginx
  demo expose deployment web --port 80
  issue_certificate
  demo create ingress web --rule "$HOST/*=web:80,tls=web"
}

addon_verify() {
  local ip
  expect 'Traefik is available' kubectl -n traefik wait --for=condition=Available deployment/traefik
  expect "the Ingress has the addresses of Traefik's Service" has_service_addresses
  for ip in $(addresses -n traefik-demo ingress/web); do
    expect "Traefik serves HTTP at $ip" is_proxied http "$ip"
    expect "Traefik serves HTTPS at $ip" is_proxied https "$ip"
  done
}

addon_check() {
  local ip=${ADDRESS[node-1]}
  expect 'its class is the default' prints '^traefik$' field .spec.ingressClassName -n traefik-demo ingress/web
  issue_certificate
  expect 'it serves a renewed certificate' is_proxied https "$ip"
  demo patch deployment/web --patch '{"spec": {"template": {"spec": {"hostname": "updated"}}}}'
  expect 'it follows a rollout' prints '^updated ' request http "$ip"
  demo delete ingress/web
  expect 'it drops a deleted Ingress' prints '^404 page not found' request http "$ip"
}

issue_certificate() {
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=$HOST \
    -addext subjectAltName=DNS:$HOST -keyout "$work/tls.key" -out "$work/tls.crt"
  demo create secret tls web --key "$work/tls.key" --cert "$work/tls.crt" --dry-run=client -o yaml | demo apply -f -
}

has_service_addresses() {
  local expected
  expected=$(addresses -n traefik service/traefik)
  [ -n "$expected" ] && prints "^$expected$" addresses -n traefik-demo ingress/web
}

# The backend reports its client's address, which tells Traefik from the built-in ingress.
is_proxied() { # SCHEME ADDRESS
  prints " saw $(field '.items[0].status.podIP' -n traefik pods)$" request "$@"
}

request() { # SCHEME ADDRESS
  curl --silent --show-error --max-time 5 --cacert "$work/tls.crt" --connect-to "::$2:" "$1://$HOST/"
}

addresses() { field '.status.loadBalancer.ingress[*].ip' "$@"; }
demo() { kubectl --namespace traefik-demo "$@"; }
