# shellcheck shell=bash
# What the scenarios share: a server with the web app, an HTTPS Ingress and Redis. They run no kubectl, which would take
# a fifth of the machine.

# shellcheck source=../install/steps.sh
. ./steps.sh
readonly DATA=/var/lib/minik8s

request() { # PATH [OPTION OF curl...]
  curl --silent --show-error --fail-with-body --max-time 30 --cacert $DATA/tls/ca.crt --cert $STATE/admin.pem \
    "https://127.0.0.1:6443$1" "${@:2}"
}

redis() { # COMMAND
  local connection line
  exec {connection}<>/dev/tcp/10.96.0.79/6379 || return
  printf '%s\r\nQUIT\r\n' "$1" >&$connection
  while read -rt 10 line <&$connection; do echo "$line"; done
  exec {connection}>&-
}

check_applications() {
  eventually 'the web app answers by HTTPS' prints '^web-app-' \
    curl -sS --max-time 10 --cacert tls.crt --resolve "web.test:443:$NODE_IP" https://web.test/
  eventually 'Redis has its key' prints kept redis 'GET key'
}

check_nothing_was_killed() {
  expect 'no process was killed for memory' prints 'oom_kill 0' grep oom_kill /proc/vmstat
  expect 'no pod was evicted' prints '^0$' get /api/v1/events '[.items[] | select(.reason == "Evicted")] | length'
  expect 'minik8s did not restart' prints '^0$' systemctl show --property NRestarts --value minik8s
}

install_with_applications() { # [FLAG...]
  expect 'the machine has no swap' prints '^$' swapon --show
  install -D -t $DATA/manifests web-app.yaml secret.yaml apps.yaml
  cp /e2e/bin/minik8s /usr/local/bin/minik8s.new && mv /usr/local/bin/minik8s{.new,}
  run 'minik8s is installed' /usr/local/bin/minik8s install server --registries /e2e/registries.yaml "$@"
  awk '/client-(certificate|key)-data/ { print $2 | "base64 -d"; close("base64 -d") }' "$KUBECONFIG" >$STATE/admin.pem
  must 'Redis takes a key' prints OK redis 'SET key kept'
  check_applications
}
