# shellcheck shell=bash
# Shared steps of the installation scenarios. They use the assertions of ../hosts/lib.sh.

# What a scenario keeps across a reboot.
readonly STATE=/var/tmp/scenario

add_user() {
  useradd --create-home user
  echo 'user ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/user
}

as_user() { # COMMAND...
  setpriv --reuid user --regid user --init-groups env --unset KUBECONFIG HOME=/home/user KUBECACHEDIR=/tmp/cache "$@"
}

# Runs a command once, shows its output, and ends the scenario if it fails.
run() { # DESCRIPTION COMMAND...
  expect "$@" || finish
  cat /tmp/output
}

# The commands of the README.
deploy_readme_app() { # KUBECTL...
  run 'the Deployment is created' "$@" create deployment web --image=nginx
  run 'it rolls out' "$@" rollout status deployment web --timeout "${TIMEOUT_SECONDS}s"
  run 'it is exposed' "$@" expose deployment web --port=80 --type=NodePort
  check_readme_app "$@"
}

check_readme_app() { # KUBECTL...
  must 'the Service has a node port' "$@" get service web --output 'jsonpath={.spec.ports[0].nodePort}'
  eventually 'the web app answers at it' prints '^web-' curl -sS --max-time 10 "http://$NODE_IP:$(cat /tmp/output)"
}

# Prints everything that an installation could leave behind.
machine_state() {
  ls /sys/class/net /var/lib /var/log/{pods,containers} /run/minik8s 2>/dev/null
  find /etc /usr/local /usr/bin /var /sys/fs/cgroup -name '*minik8s*'
  find /root /home -mindepth 1 | sort
  ip route
  nft list ruleset
  pgrep --list-name 'minik8s|nginx'
  grep minik8s /proc/mounts
}

is_first_boot() {
  mkdir $STATE 2>/dev/null || return
  add_user
  machine_state >$STATE/before
  ! command -v cargo
}

# The scenario runs again after the boot.
reboot_machine() {
  # shellcheck disable=SC2154
  [ "$failures" = 0 ] || finish
  if [ -d /run/systemd/system ]; then
    # The end of this script must not power the machine off.
    install -D -m 644 <(printf '[Unit]\nSuccessAction=none\nFailureAction=none\n') \
      /run/systemd/system/scenario.service.d/reboot.conf
    systemctl daemon-reload
  fi
  reboot
  exec sleep infinity
}

check_nothing_is_left() {
  eventually 'nothing is left' is_machine_as_before
}

is_machine_as_before() {
  diff $STATE/before <(machine_state)
}

check_upgrade_keeps_pods() { # COMMAND...
  pgrep nginx >/tmp/pids
  run 'the upgrade succeeds' "$@"
  check_readme_app as_user kubectl
  expect 'the pod kept running' diff /tmp/pids <(pgrep nginx)
}

check_failed_change_is_undone() {
  cp /etc/minik8s/config.yaml /tmp/config.yaml
  expect 'a setting that stops the service is reported' prints 'audit-policy-file.*previous configuration' \
    minik8s install --audit-policy-file /etc/hostname
  expect 'the configuration is as before' diff /tmp/config.yaml /etc/minik8s/config.yaml
  check_readme_app as_user kubectl
}
