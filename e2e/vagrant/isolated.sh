#!/bin/bash
# Runs a command, such as test.sh, with a libvirt and a Vagrant of its own, whose box is FILE. They have their own network,
# processes and files, so the machine needs no running libvirtd, and nothing of them outlives the command. As root:
#   isolated.sh FILE COMMAND...
set -euo pipefail
if [ $$ != 1 ]; then
  TMPDIR=$(mktemp -d)
  export TMPDIR
  trap 'rm -rf "$TMPDIR"' EXIT
  unshare --net --pid --mount-proc --kill-child "$0" "$@"
  exit
fi
box=${1:?usage: isolated.sh FILE COMMAND...}; shift

ip link set lo up
# libvirt looks for interfaces in /sys, which shows the network of whoever has mounted it.
mount -t sysfs sysfs /sys
mount -t tmpfs tmpfs /run
for own in /etc/libvirt /var/{lib,log,cache}/libvirt; do mount --bind "$(mktemp -d)" "$own"; done
mkdir /var/lib/libvirt/images
printf '%s\n' 'user = "root"' 'group = "root"' 'security_driver = "none"' 'namespaces = []' 'cgroup_controllers = []' \
  >/etc/libvirt/qemu.conf
virtlogd --daemon
libvirtd --daemon

export VAGRANT_HOME=$TMPDIR/vagrant VAGRANT_DEFAULT_PROVIDER=libvirt BOX=offline
vagrant box add --name "$BOX" "$box"
"$@"
