# shellcheck shell=bash
# The web app with NetworkManager, and systemd-resolved's stub in /etc/resolv.conf.

ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
must 'both services start' systemctl start systemd-resolved NetworkManager
must 'a connection is added' nmcli connection add type ethernet con-name uplink ifname eth0 ipv6.method disabled \
  ipv4.method manual ipv4.addresses "$NODE_IP/24" ipv4.gateway "$GATEWAY" ipv4.dns 10.0.2.3
must 'NetworkManager manages eth0' nmcli connection up uplink
start_minik8s
deploy_web_app
