#!/bin/bash
# The agent's ingress beside nginx, both in front of the same two pods, with ROUTES routes (default 1000): as hosts with one
# path each and as paths of one host, plain and by TLS. wrk asks for all routes in turn over CONNECTIONS connections (default 64)
# for DURATION seconds (default 2), RUNS times (default 21) in turns: a machine drifts by more than the two differ.
# Neither proxy logs requests. Needs wrk and openssl, too.
# On few cores wrk and the pods take their share, so the figure to compare is the CPU time of the proxy for a request.
# usage: ingress.sh MINIK8S
set -euo pipefail
bin=$(readlink -f "${1:?usage: ingress.sh MINIK8S}")
routes=${ROUTES:-1000}; connections=${CONNECTIONS:-64}; duration=${DURATION:-2}; runs=${RUNS:-21}
. "$(dirname "$0")/lib.sh"
at=10.78.0.1
declare -A ports=([ours-http]=80 [ours-https]=443 [nginx-http]=8080 [nginx-https]=8443)

upstream_up() {
  push nginx
  local conf='daemon off; user root; pid /tmp/pid; events { worker_connections 4096; }
    http { access_log off; keepalive_requests 1000000000; server { listen 80; return 200 "hello"; } }'
  k create deployment web --image=nginx:latest --replicas=2 -- sh -c "echo '$conf' >/tmp/conf; exec nginx -c /tmp/conf" >/dev/null
  k expose deployment web --port=80 >/dev/null
  k rollout status deployment/web --timeout=120s >/dev/null
}

ingresses() {
  local to='pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}'
  ingress() { printf -- '---\n{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: %s}, spec: {%s}}\n' "$@"; }
  for ((i = 0; i < routes; i++)); do ingress "h$i" "rules: [{host: h$i.bench.test, http: {paths: [{path: /, $to}]}}]"; done
  ingress paths "tls: [{secretName: bench}], rules: [{host: paths.bench.test, http: {paths: [$(seq -f "{path: /p%.0f, $to}" -s, 0 $((routes - 1)))]}}]"
}

# It tells the pods what ours tells them, and keeps as many connections to them.
nginx_conf() {
  local listen="listen $at:${ports[nginx-http]}; listen $at:${ports[nginx-https]} ssl;"
  cat <<C
daemon off; user root; worker_processes auto; pid $dir/nginx.pid; events { worker_connections 4096; }
http {
  access_log off; keepalive_requests 1000000000; server_names_hash_max_size 65536;
  ssl_certificate $dir/tls.crt; ssl_certificate_key $dir/tls.key; ssl_protocols TLSv1.3;
  upstream web { $(k get pods -l app=web -o jsonpath='{range .items[*]}server {.status.podIP}; {end}') keepalive 320; keepalive_requests 1000000000; }
  proxy_http_version 1.1; proxy_set_header Connection ""; proxy_set_header Host \$http_host;
  proxy_set_header X-Real-IP \$remote_addr; proxy_set_header X-Forwarded-For \$remote_addr; proxy_set_header X-Forwarded-Host \$http_host;
  proxy_set_header X-Forwarded-Port \$server_port; proxy_set_header X-Forwarded-Proto \$scheme;
$(seq -f "  server { $listen server_name h%.0f.bench.test; location / { proxy_pass http://web; } }" 0 $((routes - 1)))
  server { $listen server_name paths.bench.test;
$(seq -f "    location /p%.0f/ { proxy_pass http://web; }" 0 $((routes - 1)))
  }
}
C
}

cat >"$dir/wrk.lua" <<'LUA'
local all, turn = {}, 0
function init(args)
  for i = 0, tonumber(args[2]) - 1 do
    all[i + 1] = wrk.format("GET", "/p" .. i .. "/x", {Host = (args[1] == "hosts" and "h" .. i or "paths") .. ".bench.test"})
  end
end
function request() turn = turn % #all + 1; return all[turn] end
function done(sum, latency)
  local e = sum.errors
  print("result", sum.requests, sum.duration, latency:percentile(99), e.connect + e.read + e.write + e.status + e.timeout)
end
LUA

ticks() { for p in "$@"; do cpu_ticks "$p"; done | awk '{s+=$1} END{print s}'; }
measure() { # whose, scheme, layout
  local pids before result
  if [ "$1" = ours ]; then pids=$(pgrep -P "$agent" -x minik8s-ingress); else pids=$(pgrep -P "$nginx"); fi
  before=$(ticks $pids)
  result=$(in_ns wrk -t1 -c"$connections" -d"$duration" -s "$dir/wrk.lua" "$2://$at:${ports[$1-$2]}" -- "$3" "$routes" | grep ^result)
  awk -v what="$1 $2-$3 n=$routes c=$connections" -v ticks=$(($(ticks $pids) - before)) -v hz="$(getconf CLK_TCK)" \
    '{printf "%s %.0f/s p99=%.2fms cpu=%.1fus errors=%d\n", what, $2 / $3 * 1e6, $4 / 1e3, ticks / hz * 1e6 / $2, $5}' <<<"$result"
}

host_up; registry_up; cluster_up; upstream_up
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=bench -keyout "$dir/tls.key" -out "$dir/tls.crt" 2>/dev/null
k create secret tls bench --cert="$dir/tls.crt" --key="$dir/tls.key" >/dev/null
ingresses | k create --validate=false -f - >/dev/null
until [ "$(k get ingresses --no-headers | grep -c $at)" -gt "$routes" ]; do sleep 1; done
nginx_conf >"$dir/nginx.conf"
$enter nginx -c "$dir/nginx.conf" & nginx=$!
disown
for port in "${ports[ours-http]}" "${ports[nginx-http]}"; do
  in_ns curl -sf -o /dev/null --retry 60 --retry-delay 1 --retry-all-errors -H 'Host: paths.bench.test' "http://$at:$port/p0/x"
done

for ((run = 0; run < runs; run++)); do
  for scheme in http https; do for layout in hosts paths; do for whose in ours nginx; do measure $whose $scheme $layout; done; done; done
done | tee "$dir/results"
echo "medians of $runs runs:"; medians <"$dir/results" | tee "$dir/medians"
echo "ours, of nginx's:"
awk '{ for (i = 6; i <= NF; i++) { split($i, part, "="); of[$1, part[1]] = part[2] + 0 } }
     $1 == "nginx" { printf "%s: rate for the same CPU %.2f, rate %.2f, p99 %.2f\n", $2, of["nginx", "cpu"] / of["ours", "cpu"],
                       of["ours", "rate"] / of["nginx", "rate"], of["ours", "p99"] / of["nginx", "p99"] }' "$dir/medians"
