# shellcheck shell=bash
# The node of ../../conformance/cluster.sh: an agent under systemd, until the machine is killed.
# linux: 6.12
# cpus: 2
# memory: 4096

# shellcheck source=/dev/null
. ./cluster.env
ip -4 addr flush dev eth0
ip addr add "$ADDRESS/24" dev eth0
ip route add default via "$ROUTER"
useradd --system kubelet
tee /etc/subuid </e2e/subids >/etc/subgid

sed "s|server --node|agent --join $SERVER_URL --token-file /e2e/token --registries /e2e/registries.yaml|" minik8s.service \
  >/etc/systemd/system/minik8s.service
systemctl start --no-block minik8s
journalctl --follow --no-tail --output cat --unit minik8s
