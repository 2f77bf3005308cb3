# shellcheck shell=bash
# install.sh from a directory, under OpenRC.
# variant: openrc
# reboot: reset

# shellcheck source=../steps.sh
. ./steps.sh

if is_first_boot; then
  run 'install.sh succeeds' as_user sudo ./install.sh --registries registries.yaml
  deploy_readme_app as_user kubectl
  check_upgrade_keeps_pods as_user sudo ./install.sh
  check_failed_change_is_undone
  run 'a pod with a preStop hook is created' as_user kubectl run hook --image nginx --overrides '{"spec": {
    "volumes": [{"name": "state", "hostPath": {"path": "'$STATE'"}}],
    "containers": [{"name": "hook", "image": "nginx", "volumeMounts": [{"name": "state", "mountPath": "/state"}],
      "lifecycle": {"preStop": {"exec": {"command": ["touch", "/state/stopped"]}}}}]}}'
  must 'it is ready' as_user kubectl wait --for condition=Ready pod/hook
  reboot_machine
fi
expect 'the shutdown ran the hook' test -e $STATE/stopped
check_readme_app as_user kubectl
run 'uninstall succeeds' as_user sudo minik8s uninstall --yes
check_nothing_is_left
