#!/bin/bash
# Runs in a machine: installs the binary and the token that Vagrant has put into the user's home, and starts the service.
#   install.sh ADDRESS UNIT
set -euo pipefail
address=$1 unit=$2
command -v nft >/dev/null || { apt-get update -qq && apt-get install -y -qq nftables; }
install minik8s /usr/local/bin/
[ ! -e token ] || install -m 600 token /etc/minik8s.token
rm -f minik8s token

echo "$unit" >/etc/systemd/system/minik8s.service
# By itself minik8s takes the address of the default route. Here that is Vagrant's NAT interface, by which VirtualBox's guests
# do not reach each other: all of them are 10.0.2.15 there.
mkdir -p /etc/systemd/system/minik8s.service.d
cat >/etc/systemd/system/minik8s.service.d/address.conf <<END
[Service]
Environment=MINIK8S_ADVERTISE_ADDRESS=$address MINIK8S_NODE_IP=$address
END
systemctl enable minik8s
systemctl restart minik8s
