# shellcheck shell=bash
# The Debian package: as a service, and with `minik8s dev`.
# variant: fresh
# reboot: reset

# shellcheck source=../steps.sh
. ./steps.sh

if is_first_boot; then
  run 'the package installs' as_user sudo apt-get install --yes --quiet ./minik8s-linux-amd64.deb
  must 'its maintainer has an address' sh -c 'dpkg --status minik8s | grep -x "Maintainer: .* <.*@.*>"'
  run 'the service installs' as_user sudo minik8s install server --registries registries.yaml
  deploy_readme_app as_user kubectl
  check_upgrade_keeps_pods dpkg --install minik8s-linux-amd64.deb
  run 'the package is removed under the service' dpkg --remove minik8s
  run 'the package installs again' dpkg --install minik8s-linux-amd64.deb
  run 'the service starts again' timeout 120 sh -c 'until systemctl is-active --quiet minik8s; do sleep 1; done'
  reboot_machine
fi
check_readme_app as_user kubectl
run 'uninstall succeeds' as_user sudo minik8s uninstall --yes

run 'a development cluster starts' as_user sudo minik8s dev --nodes 2 --detach --registries registries.yaml
run 'the user gets its kubeconfig' as_user sudo minik8s kubeconfig --merge --use
deploy_readme_app as_user kubectl
run 'it is removed' as_user sudo minik8s dev rm
# The image cache outlives development clusters.
rm -r /var/cache/minik8s

run 'the package is removed' dpkg --purge minik8s
check_nothing_is_left
