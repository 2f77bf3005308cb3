#!/bin/bash
# Builds the root file system of the virtual machines from Debian 12's packages: DIR/root.img, and vmlinuz-VERSION and
# initrd.img-VERSION for Linux 6.1 and 6.12. It holds neither minik8s nor a scenario. At boot it mounts the second disk
# at /e2e and runs /e2e/guest.sh.
#
# usage: rootfs.sh DIR [MIRROR...]
set -euo pipefail
out=${1:?usage: rootfs.sh DIR [MIRROR...]}

readonly KERNELS=linux-image-cloud-amd64,linux-image-6.12-cloud-amd64
readonly BASE=systemd-sysv,udev,dbus,kmod,apparmor,nftables,iproute2,procps,netbase,ca-certificates,curl,jq
readonly OPTIONAL=firewalld,ufw,iptables,docker.io,dnsmasq,systemd-resolved,network-manager,crun,lxc,uidmap

mkdir -p "$out"
root=$(mktemp -d "$out/root.XXXXXX")
trap 'rm -rf --one-file-system "$root"' EXIT
chmod 755 "$root"

# Emulation is slow: the initial RAM disk has only the disk's drivers.
mkdir -p "$root/etc/initramfs-tools/conf.d"
printf 'MODULES=list\nCOMPRESS=gzip\nRESUME=none\n' >"$root/etc/initramfs-tools/conf.d/small"
printf 'virtio_pci\nvirtio_blk\n' >"$root/etc/initramfs-tools/modules"
mmdebstrap --quiet --variant=minbase --skip=check/empty --include="$KERNELS,$BASE,$OPTIONAL" \
  --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
  bookworm "$root" "${@:2}"

# A scenario starts the services that it needs.
chroot "$root" systemctl --quiet disable firewalld ufw docker docker.socket containerd dnsmasq systemd-resolved \
  NetworkManager NetworkManager-wait-online lxc lxc-net lxc-monitord
chroot "$root" systemctl --quiet mask getty.target timers.target e2scrub_reap.service
rm -f "$root/etc/resolv.conf"
echo 'nameserver 10.0.2.3' >"$root/etc/resolv.conf"
echo vm >"$root/etc/hostname"
echo '127.0.0.1 localhost vm' >"$root/etc/hosts"
systemd_id=$(tr -d - </proc/sys/kernel/random/uuid)
echo "$systemd_id" >"$root/etc/machine-id"
mkdir "$root/e2e"
echo '/dev/vdb /e2e ext4 ro 0 0' >"$root/etc/fstab"
cat >"$root/etc/systemd/system/scenario.service" <<UNIT
[Unit]
RequiresMountsFor=/e2e
SuccessAction=poweroff-immediate
FailureAction=poweroff-immediate

[Service]
ExecStart=/e2e/guest.sh
StandardOutput=file:/dev/ttyS0
KillMode=process

[Install]
WantedBy=multi-user.target
UNIT
chroot "$root" systemctl --quiet enable scenario

for file in {vmlinuz,initrd.img}-{6.1,6.12}; do cp "$root/boot/$file".* "$out/$file"; done
rm -f "$out/root.img.new"
mkfs.ext4 -q -d "$root" "$out/root.img.new" 8G
mv "$out/root.img.new" "$out/root.img"
