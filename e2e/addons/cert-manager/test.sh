# shellcheck shell=bash
# A stand-in for cert-manager's HTTP-01 solver, after pkg/issuer/acme/http of version 1.21.3.

: "${work:?}"
HOST=shop.example.org

addon_install() {
  kubectl create namespace cert-manager-demo
  demo create deployment shop --image nginx
  demo expose deployment shop --port 80
  demo create ingress shop --rule "$HOST/*=shop:80,tls=shop" --annotation cert-manager.io/issuer=acme \
    --annotation nginx.ingress.kubernetes.io/ssl-redirect=true
}

addon_verify() {
  local path=/.well-known/acme-challenge/$SRANDOM
  demo run solver --image nginx
  demo expose pod solver --type NodePort --port 8089 --target-port 80
  demo create ingress solver --class minik8s --rule "$HOST$path=solver:8089" \
    --annotation nginx.ingress.kubernetes.io/whitelist-source-range=0.0.0.0/0,::/0
  expect 'the self check reaches the solver from a pod' prints '^solver ' \
    demo exec deployment/shop -- curl --silent --max-time 5 --header "Host: $HOST" "${ADDRESS[node-1]}$path"
  expect 'the challenge reaches the solver from outside' prints '^solver ' request "http://$HOST$path"
  demo delete ingress,service,pod solver

  openssl req -x509 -newkey rsa:2048 -noenc -subj /CN=$HOST -addext subjectAltName=DNS:$HOST \
    -keyout "$work/tls.key" -out "$work/tls.crt" 2>/dev/null
  demo create secret tls shop --key "$work/tls.key" --cert "$work/tls.crt" --dry-run=client -o yaml |
    demo apply --server-side -f -
  expect 'the ingress serves the new certificate' prints '^shop-' request --cacert "$work/tls.crt" "https://$HOST/"
}

# A renewal must pass although the host now has a certificate and redirects.
addon_check() {
  expect 'other paths are redirected to HTTPS' prints "ocation: https://$HOST/" request --head "http://$HOST/"
  addon_verify
}

request() { curl --silent --show-error --max-time 5 --connect-to "::${ADDRESS[node-1]}:" "$@"; }
demo() { kubectl --namespace cert-manager-demo "$@"; }
