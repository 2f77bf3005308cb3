#!/bin/bash
# Sends the same exchanges through our ingress, nginx and Traefik. Each has a host of its own. The clients and the
# backends run on the router.
#
# usage: run.sh MINIK8S TRAEFIK LOGS [PART OF AN EXCHANGE'S NAME...]
set -euo pipefail
[ $# -ge 3 ] || { sed -n '2,5s/^# \?//p' "$0" >&2; exit 2; }
binary=$(realpath "$1") traefik=$(realpath "$2") logs=$(realpath -m "$3") here=$(dirname "$(realpath "$0")")
# shellcheck source=../../lib/cluster.sh
. "$here/../../lib/cluster.sh"

# Each backend's name, port and protocol, as in backends.py.
readonly BACKENDS=('http1 8001 HTTP' 'http2 8002 GRPC' 'grpc 8003 GRPC')

expose() { # NAME PORT PROTOCOL
  kubectl create --filename - <<END
apiVersion: v1
kind: Service
metadata: {name: $1}
spec: {clusterIP: None, ports: [{port: $2}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: $1, labels: {kubernetes.io/service-name: $1}}
addressType: IPv4
endpoints: [{addresses: [$ROUTER]}]
ports: [{name: "", port: $2}]
END
  kubectl create ingress "$1" --rule "$1.test/*=$1:$2,tls=tls" --annotation "nginx.ingress.kubernetes.io/backend-protocol=$3"
}

isolate "$@"
# A layout without images: no pod runs.
touch "$CLUSTER_DIR/names.txt"
prepare_cluster "$CLUSTER_DIR"
cd "$CLUSTER_DIR"
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -keyout tls.key -out tls.crt \
  -addext subjectAltName=DNS:http1.test,DNS:http2.test,DNS:grpc.test 2>/dev/null
for file in nginx.conf traefik.yaml; do sed "s|@DIR@|$PWD|g; s|@BACKEND@|$ROUTER|g" "$here/$file" >$file; done

power_on server
power_on node-1
kubectl create secret tls tls --cert tls.crt --key tls.key
# shellcheck disable=SC2086
for backend in "${BACKENDS[@]}"; do expose $backend; done
boot node-2
on node-2 mkdir /var/lib/nginx
start node-2 nginx -c "$PWD/nginx.conf" -e stderr
boot node-3
start node-3 "$traefik" --providers.file.filename="$PWD/traefik.yaml" --global.checknewversion=false \
  --entrypoints.web.address=:80 --entrypoints.web.transport.respondingtimeouts.readtimeout=0 \
  --entrypoints.websecure.address=:443 --entrypoints.websecure.transport.respondingtimeouts.readtimeout=0
for host in node-1 node-2 node-3; do
  expect "the proxy of $host has its routes" prints '^50[23]$' curl --silent --output /dev/null --write-out '%{http_code}' \
    --cacert tls.crt --resolve "grpc.test:443:${ADDRESS[$host]}" https://grpc.test/
done
# Debian's packages are for its own Python.
/usr/bin/python3 -Bu "$here/compare.py" --ca tls.crt --out "$logs/facts.json" --ours "${ADDRESS[node-1]}" \
  --nginx "${ADDRESS[node-2]}" --traefik "${ADDRESS[node-3]}" "${@:4}"
