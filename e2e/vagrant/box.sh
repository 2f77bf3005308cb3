#!/bin/bash
# Makes a libvirt box of Debian 12 out of packages, for those who reach a mirror but not Vagrant's catalog. Like Debian's own
# box it has systemd, ifupdown and sshd. As root, with the VAGRANT_PACKAGES of the Makefile:
#   box.sh FILE [MIRROR...] && vagrant box add --name offline FILE && BOX=offline vagrant up
set -euo pipefail
box=${1:?usage: box.sh FILE [MIRROR...]}; shift
gigabytes=8
dir=$(mktemp -d)
trap 'rm -rf --one-file-system "$dir"' EXIT

root=$dir/root
mmdebstrap --quiet --variant=minbase \
  --include=linux-image-cloud-amd64,systemd-sysv,udev,dbus,ifupdown,isc-dhcp-client,netbase,openssh-server,sudo,nftables,procps \
  bookworm "$root" "$@"
echo bookworm >"$root/etc/hostname"
echo '127.0.0.1 localhost bookworm' >"$root/etc/hosts"
printf 'auto eth0\niface eth0 inet dhcp\n' >"$root/etc/network/interfaces.d/eth0"
# Each machine makes its own at its first boot.
: >"$root/etc/machine-id"

# Vagrant enters with its well-known key, and replaces that.
chroot "$root" useradd --create-home --shell /bin/bash vagrant
install -D -m 600 /usr/share/rubygems-integration/all/gems/vagrant-*/keys/vagrant.pub "$root/home/vagrant/.ssh/authorized_keys"
chroot "$root" chown -R vagrant: /home/vagrant
echo 'vagrant ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/vagrant"

# Two partitions, filled without being mounted: FAT from 1 MiB on for syslinux and the kernel, ext4 from 128 MiB on.
disk=$dir/disk
truncate -s ${gigabytes}G "$disk"
printf '1MiB,127MiB,6,*\n128MiB\n' | sfdisk --quiet "$disk"
dd if=/usr/lib/syslinux/mbr/mbr.bin of="$disk" conv=notrunc status=none
mformat -i "$disk@@1M" -T $((127 * 2048)) -h 64 -s 32 -H 2048
echo 'default vmlinuz initrd=initrd.img root=/dev/vda2 rw net.ifnames=0 console=ttyS0 quiet' >"$dir/syslinux.cfg"
mcopy -i "$disk@@1M" "$dir/syslinux.cfg" "$root"/{vmlinuz,initrd.img} ::
syslinux --offset $((1 << 20)) "$disk"
mkfs.ext4 -q -d "$root" -E offset=$((128 << 20)) "$disk" $((gigabytes * 1024 - 128))M

qemu-img convert -O qcow2 "$disk" "$dir/box.img"
echo "{\"provider\": \"libvirt\", \"format\": \"qcow2\", \"virtual_size\": $gigabytes}" >"$dir/metadata.json"
tar -C "$dir" -cf "$box.part" metadata.json box.img
mv "$box.part" "$box"
