#!/bin/bash
# Compares the ingress with nginx, HAProxy and Traefik, all in front of the same backends. No proxy logs requests or
# buffers uploads on disk. Clients and backends share the cores, so the figures are each proxy's own CPU and memory.
#
# usage: ingress.sh MINIK8S TRAEFIK
#
# ROUTES  the number of paths, which the small requests take in turn (default 100)
# RUNS    the number of runs, of which the table has the medians (default 5)
set -euo pipefail
usage="usage: ingress.sh MINIK8S TRAEFIK"
bin=$(realpath -e "${1:?$usage}")
traefik=$(realpath -e "${2:?$usage}")
: "${ROUTES:=100}" "${RUNS:=5}"
programs=$(dirname "$(realpath "$0")")/ingress

node=ingress-$$
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"
ulimit -n "$(ulimit -Hn)"

# Prints a line for each path, with the path in place of %s.
for_paths() { seq -f /p%.0f "$ROUTES" | xargs printf "$1\n"; }

# Writes the peers' configurations. The backend on port 80 sends 1 kB; that on 81 takes uploads and WebSockets.
configure_peers() { # BACKEND-ADDRESS
  local file
  for file in nginx.conf haproxy.cfg traefik-routes.yaml; do
    sed "s|@DIR@|$dir|g; s|@BACKEND@|$1|g" "$programs/$file" >"$dir/$file"
  done
  for_paths 'location %s/ { proxy_pass http://web; }' >"$dir/locations.conf"
  for_paths '%s/ web' >"$dir/paths.map"
  # shellcheck disable=SC2016
  for_paths %s | sed 's|/\(.*\)|    \1: {rule: PathPrefix(`&/`), service: web}|' >>"$dir/traefik-routes.yaml"
}

create_ingress() {
  local rules
  mapfile -t rules < <(for_paths '--rule=bench.test%s*=backend:80,tls=tls')
  k create service clusterip backend --tcp 80 --tcp 81
  k label pod backend app=backend
  k create secret tls tls --cert "$dir/tls.crt" --key "$dir/tls.key"
  k create ingress bench --rule 'bench.test/stream*=backend:81' "${rules[@]}" \
    --annotation nginx.ingress.kubernetes.io/ssl-redirect=false --annotation nginx.ingress.kubernetes.io/proxy-body-size=0
}

host_up
registry_up "$enter"
cluster_up
in_pod=$(pod_up backend)
cd "$dir"
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=bench.test \
  -addext subjectAltName=DNS:bench.test -keyout tls.key -out tls.crt 2>/dev/null
cat tls.crt tls.key >tls.pem
create_ingress >/dev/null
configure_peers "$(k get pod backend -o 'jsonpath={.status.podIP}')"

# measure.py runs the peers and the backends, and stops them.
soon pgrep -P "$agent" -x minik8s-ingress
in_ns python3 -B "$programs/measure.py" --runs "$RUNS" --routes "$ROUTES" --in-pod "$in_pod" --traefik "$traefik" \
  --ingress-pid "$(pgrep -P "$agent" -x minik8s-ingress)"
