# shellcheck shell=bash
# The virtual machine of cluster.sh: a user's cluster with a delegated cgroup, until the machine is killed.
# memory: 4096

# shellcheck source=../../machines/hosts/user.sh
. ./user.sh

log_in
user_runs minik8s dev --detach --registries /e2e/registries.yaml --ready-timeout "${TIMEOUT_SECONDS}s"
as_user minik8s kubeconfig >/tmp/kubeconfig.yaml
# The API server listens only at localhost, and the tests run outside the machine.
server=$(grep -oP 'https://\K[^"\s]+' /tmp/kubeconfig.yaml)
as_user systemd-socket-activate --listen "$NODE_IP:16443" /lib/systemd/systemd-socket-proxyd "$server" &
echo "kubeconfig: $(sed "s|$server|kubernetes:16443|" /tmp/kubeconfig.yaml | base64 --wrap 0)."
tail --follow /home/user/.local/share/minik8s/dev/dev.log
