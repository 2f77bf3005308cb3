# shellcheck shell=bash
# A stand-in for cert-manager (issuer.sh) and the built-in ACME client get certificates from one Pebble.

: "${out:?}" "${work:?}"
readonly HOST=shop.test DIRECTORY=https://pebble.test:14000/dir
# shellcheck disable=SC2034
SERVER_FLAGS=(--acme-email admin@example.test --acme-directory "$DIRECTORY" --acme-ca-file "$out/pebble.crt")

addon_install() {
  start_pebble
  add_dns_record $HOST node-1
  kubectl create -f "$out/crds"
  expect "cert-manager's CRDs are established" kubectl wait --for=condition=Established --timeout=0 -f "$out/crds"
  kubectl create namespace cert-manager-demo
  demo create -f - <<YAML
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: pebble}
spec:
  acme:
    server: $DIRECTORY
    privateKeySecretRef: {name: account}
    solvers: [http01: {ingress: {ingressClassName: minik8s}}]
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: shop}
spec: {secretName: shop, dnsNames: [$HOST], issuerRef: {name: pebble}}
YAML
  demo create role issuer --verb create,patch,delete --resource pods,services,secrets,ingresses,challenges
  demo create rolebinding issuer --role issuer --serviceaccount cert-manager-demo:default
  demo create deployment issuer --image cert-manager-stand-in
  demo create deployment shop --image nginx
  demo expose deployment shop --port 80
  demo create ingress shop --rule "$HOST/*=shop:80,tls=shop" --annotation cert-manager.io/issuer=pebble \
    --annotation nginx.ingress.kubernetes.io/ssl-redirect=true
}

addon_verify() {
  # The built-in client limits its orders for the same host.
  local blog=blog-$SRANDOM.test node
  expect 'the stand-in reaches Pebble' demo exec deployment/issuer -- curl --fail --max-time 5 $DIRECTORY
  [ ! -e "$work/shop.crt" ] || expect 'the ingress still serves the previous certificate' serves_certificate node-1

  add_dns_record $blog node-1
  demo create ingress $blog --rule "$blog/*=shop:80,tls=$blog" --annotation minik8s.io/acme=true
  demo exec deployment/issuer -- issuer issue $DIRECTORY $HOST shop >"$work/shop.crt"
  for node in "${NODES[@]}"; do
    expect "$node serves the stand-in's new certificate" serves_certificate "$node"
    expect "$node serves the built-in client's new certificate" prints '^shop-' request "$node" "https://$blog/"
  done
  expect 'the solver is deleted with its Challenge' prints '^$' \
    demo get pods,services,ingresses --selector acme.cert-manager.io/http01-solver -o name
}

addon_check() {
  expect 'a Certificate is found by its issuer' prints '/shop$' \
    demo get cert --field-selector spec.issuerRef.name=pebble -o name
  demo annotate ingress shop minik8s.io/acme=true
  expect "the built-in client leaves the Secret to cert-manager" prints cert-manager \
    field '.items[*].message' -n cert-manager-demo events --field-selector reason=CertificateRefused

  # A renewal must pass although the host now has a certificate and redirects.
  expect 'other paths are redirected to HTTPS' prints "ocation: https://$HOST/" request node-1 --head "http://$HOST/"
  addon_verify
}

start_pebble() {
  jq -n --arg out "$out" '{pebble: {listenAddress: ":14000", managementListenAddress: ":15000", httpPort: 80,
    certificate: "\($out)/pebble.crt", privateKey: "\($out)/pebble.key"}}' >"$work/pebble.json"
  start external pebble-challtestsrv -dns01 :53 -defaultIPv4= -defaultIPv6= -http01= -https01= -tlsalpn01=
  # No random delays or rejections, and every order is validated.
  start external PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=0 \
    pebble -config "$work/pebble.json" -dnsserver "${ADDRESS[external]}:53"
  add_dns_record pebble.test external
  expect 'Pebble is ready' on external \
    curl --fail --max-time 5 --cacert "$out/pebble.crt" --output "$work/root.crt" https://pebble.test:15000/roots/0
}

add_dns_record() { # NAME HOST
  expect "$1 has a DNS record" curl --fail --max-time 5 "http://${ADDRESS[external]}:8055/add-a" \
    --data "{\"host\": \"$1\", \"addresses\": [\"${ADDRESS[$2]}\"]}"
}

# Each certificate has a new key.
serves_certificate() { # NODE
  openssl x509 -in "$work/shop.crt" -noout -pubkey >"$work/shop.pub" &&
    prints '^shop-' request "$1" --pinnedpubkey "$work/shop.pub" "https://$HOST/"
}

request() { # NODE CURL-ARGUMENT...
  curl --silent --show-error --max-time 5 --cacert "$work/root.crt" --connect-to "::${ADDRESS[$1]}:" "${@:2}"
}

demo() { kubectl --namespace cert-manager-demo "$@"; }
