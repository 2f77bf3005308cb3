# shellcheck shell=bash
# Debian 13 as on a desktop or a home server, with the data directory on Btrfs. Only Avahi knows the server's name.
# variant: desktop
# boot: with-server
# linux: 6.12
# reboot: reset

# shellcheck source=../installed.sh
. ./installed.sh

prepare_host() {
  use_systemd_resolved
  add_data_disk btrfs
  echo "$GATEWAY server.local" >>/etc/avahi/hosts
  must 'Avahi starts' systemctl restart avahi-daemon
  must 'it resolves the server' getent hosts server.local
  fallocate --length 256M /swap
  chmod 600 /swap
  mkswap --quiet /swap
  echo '/swap none swap sw 0 0' >>/etc/fstab
  must 'swap is on' swapon /swap
  expect 'programs speak German' prints 'nicht gefunden' ls /missing
}

test_installed_node server.local --data-dir $DATA_DISK/minik8s
