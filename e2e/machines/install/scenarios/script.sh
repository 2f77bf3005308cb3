# shellcheck shell=bash
# install.sh from a URL, through sudo, under systemd.
# variant: fresh
# reboot: reset

# shellcheck source=../steps.sh
. ./steps.sh

install_from_url() { # ARGUMENT...
  curl -fsSL "http://$GATEWAY:8000/install.sh" | as_user sudo sh -s -- --from "http://$GATEWAY:8000" "$@"
}

if is_first_boot; then
  expect 'a dry run prints the unit' prints 'ExecStart=/usr/local/bin/minik8s server' install_from_url server --dry-run
  expect 'it changes nothing' is_machine_as_before
  run 'install.sh succeeds' install_from_url server --registries registries.yaml
  deploy_readme_app as_user kubectl
  check_upgrade_keeps_pods install_from_url --node-label disk=ssd
  check_failed_change_is_undone
  reboot_machine
fi
check_readme_app as_user kubectl
run 'uninstall succeeds' as_user sudo minik8s uninstall --yes
check_nothing_is_left
