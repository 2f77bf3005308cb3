# shellcheck shell=bash
# Debian 13 with the data directory on ZFS.
# variant: zfs
# boot: with-server
# linux: 6.12
# reboot: reset

# shellcheck source=../installed.sh
. ./installed.sh

prepare_host() {
  run 'the module is loaded' modprobe zfs
  run 'a pool is created' zpool create -m $DATA_DISK data /dev/vdc
}

test_installed_node server.test --data-dir $DATA_DISK/minik8s
