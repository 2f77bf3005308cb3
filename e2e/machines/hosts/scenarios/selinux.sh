# shellcheck shell=bash
# Debian 13 with SELinux enforcing, firewalld, NetworkManager, the nsswitch.conf of Fedora, and the data directory on XFS.
# variant: selinux
# boot: with-server
# linux: 6.12
# kernel: security=selinux
# reboot: reset

# shellcheck source=../installed.sh
. ./installed.sh

prepare_host() {
  expect 'SELinux is enforcing' prints '^1$' cat /sys/fs/selinux/enforce
  must 'a connection is added' nmcli connection add type ethernet con-name uplink ifname eth0 ipv6.method disabled \
    ipv4.method manual ipv4.addresses "$NODE_IP/24" ipv4.gateway "$GATEWAY" ipv4.dns 10.0.2.3
  must 'NetworkManager manages eth0' nmcli connection up uplink
  use_systemd_resolved
  add_data_disk xfs
  must 'the pod CIDR is trusted' firewall-cmd --permanent --zone=trusted --add-source=10.244.0.0/16
  must 'the Ingress port is open' firewall-cmd --permanent --add-port=80/tcp
  must 'firewalld reloads' firewall-cmd --reload
}

check_host() {
  # After a boot, guest.sh has configured eth0 before NetworkManager, which then gives it no zone.
  must 'NetworkManager manages eth0 again' nmcli connection up uplink
  must 'firewalld reloads' firewall-cmd --reload
  check_web_app
  expect 'SELinux is still enforcing' prints '^1$' cat /sys/fs/selinux/enforce
  check_firewall_blocks
}

test_installed_node server.test --data-dir $DATA_DISK/minik8s
