#!/bin/bash
# Copies cert-manager's CRDs, and builds a stand-in from Debian's ACME client uacme; see e2e/scenarios/addons/README.md.
# shellcheck source=../lib/build.sh
. "$(dirname "$0")/../lib/build.sh"

packages openssl pebble uacme
module=$(module_dir github.com/cert-manager/cert-manager@v1.21.3)
install -D -m 644 -t "$out/crds" "$module"/deploy/crds/*.yaml

# The server reads --acme-ca-file when it starts, which is before any step of test.sh.
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 3650 -subj /CN=pebble \
  -addext subjectAltName=DNS:pebble.test -addext basicConstraints=CA:FALSE \
  -keyout "$out/pebble.key" -out "$out/pebble.crt"

add_programs issuer /bin/bash /usr/bin/{jq,uacme}
install -D "$here/issuer.sh" issuer/usr/local/bin/issuer
install -D -m 644 "$out/pebble.crt" issuer/etc/ssl/certs/ca-certificates.crt
image cert-manager-stand-in --layers base web issuer --user 65534:65534 --cmd sleep 86400
