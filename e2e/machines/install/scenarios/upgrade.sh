# shellcheck shell=bash
# `minik8s upgrade` under systemd, with the releases of ../releases.sh.
# variant: fresh
# reboot: reset

# shellcheck source=../steps.sh
. ./steps.sh

readonly KEY=/e2e/releases/test.pub OLD=minik8s-linux-amd64 NEW=releases/new/minik8s-linux-amd64

upgrade_to() { # RELEASE [FLAG...]
  minik8s upgrade "releases/$1" --yes "${@:2}"
}

check_binary() { # FILE
  eventually 'the unit is active' systemctl is-active minik8s
  expect "it runs $1" cmp "$1" "/proc/$(systemctl show --value --property MainPID minik8s)/exe"
  expect 'that file is installed' cmp "$1" /usr/local/bin/minik8s
}

# Prints the status code of one request per second.
send_requests() { # PORT
  while sleep 1; do
    curl --silent --max-time 30 --output /dev/null --write-out '%{http_code}\n' "http://$NODE_IP:$1"
  done
}

if is_first_boot; then
  run 'install succeeds' as_user sudo ./$OLD install server --registries registries.yaml --release-key $KEY
  deploy_readme_app as_user kubectl
  pgrep nginx >$STATE/pids
  send_requests "$(as_user kubectl get service web --output 'jsonpath={.spec.ports[0].nodePort}')" >$STATE/codes &
  client=$!

  expect 'a binary that exits stops the upgrade' prints 'exited before it became healthy' upgrade_to exits
  check_binary $OLD
  expect 'so does one that hangs' prints 'did not become healthy within' upgrade_to hangs --timeout 60s
  check_binary $OLD
  run 'the upgrade succeeds' upgrade_to new
  check_binary $NEW

  kill "$client"
  expect 'every request succeeded' prints '^200$' sort --unique $STATE/codes
  expect 'the pod kept running' diff $STATE/pids <(pgrep nginx)
  run 'a rollout starts' as_user kubectl rollout restart deployment web
  run 'the new binary starts a pod' as_user kubectl rollout status deployment web --timeout 5m
  reboot_machine
fi
check_readme_app as_user kubectl
check_binary $NEW
run 'the rollback succeeds' minik8s upgrade --rollback --yes
check_binary $OLD
run 'uninstall succeeds' as_user sudo minik8s uninstall --yes
check_nothing_is_left
