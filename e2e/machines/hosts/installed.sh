# shellcheck shell=bash
# For a scenario with `# boot: with-server`: installs a worker, joins it by name, reboots and uninstalls it. The machine
# is then installed as a server. The scenario defines prepare_host, which runs once, and may define check_host.

# shellcheck source=../install/steps.sh
. ./steps.sh
export KUBECONFIG=/e2e/kubeconfig.yaml KUBECACHEDIR=/tmp/root-cache
readonly DATA_DISK=/srv/data

test_installed_node() { # SERVER-NAME [FLAG...]
  [ -d $STATE ] || prepare_host
  if is_first_boot; then
    install_minik8s agent --join "https://$1:6443" --token-file /e2e/token "${@:2}"
    run 'check passes' minik8s check
    connect
    deploy_web_app
    must 'a pod with a volume is created' kubectl apply --server-side --validate=false --filename manifests/volume.yaml
    eventually 'it writes to the volume' prints '^started$' logs volume
    reboot_machine
  fi
  connect
  add_peer
  check_web_app
  eventually 'the volume has kept its data' prints '^started.started$' logs volume
  expect 'a pod reaches a machine outside the cluster' \
    kubectl exec client -- curl --silent --show-error --fail --max-time 30 "http://$GATEWAY:8000/SHA256SUMS"
  check_limits_and_privileges
  check_host
  [ ! -d $DATA_DISK ] || expect 'the data is on its disk' prints "^$DATA_DISK\$" findmnt -no TARGET -T $DATA_DISK/minik8s/agent
  check_backup
  check_uninstall
  install_minik8s server --write-kubeconfig /tmp/kubeconfig --write-kubeconfig-group adm "${@:2}"
  eventually "the server's node is Ready" kubectl --kubeconfig /tmp/kubeconfig wait --for condition=Ready node/vm
  expect 'the kubeconfig has its group' prints '^adm$' stat --format %G /tmp/kubeconfig
  check_uninstall
}

check_host() { :; }

# Mounts an empty file system at DATA_DISK, also after a reboot.
add_data_disk() { # TYPE
  mkdir $DATA_DISK
  run "the data disk has $1" "mkfs.$1" -q /dev/vdc
  echo "/dev/vdc $DATA_DISK $1 defaults 0 0" >>/etc/fstab
  run 'it is mounted' mount $DATA_DISK
  systemctl daemon-reload
}

use_systemd_resolved() {
  ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
  echo DNS=10.0.2.3 >>/etc/systemd/resolved.conf
  must 'systemd-resolved starts' systemctl restart systemd-resolved
}

install_minik8s() { # ROLE [FLAG...]
  run "install.sh installs the $1" as_user sudo sh install.sh --from "http://$GATEWAY:8000" "$@"
}

check_backup() {
  local repository=(--repository /tmp/backups --passphrase-file /e2e/token)
  expect 'a backup is complete' minik8s backup create --kubeconfig $KUBECONFIG "${repository[@]}"
  run 'it can be restored' minik8s backup verify --restore "${repository[@]}"
  mv /tmp/output /tmp/verified
  expect 'it has the volume' grep default/volume /tmp/verified
}

check_uninstall() {
  remove_peer 2>/dev/null
  run 'uninstall succeeds' as_user sudo minik8s uninstall --yes
  check_nothing_is_left
  [ ! -d $DATA_DISK ] || expect 'the data disk is empty' prints '^$' find $DATA_DISK -mindepth 1
}
