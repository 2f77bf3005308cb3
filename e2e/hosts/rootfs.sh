#!/bin/bash
# Builds the root file system of the virtual machines from Debian's packages: DIR/root.img, and vmlinuz-VERSION and
# initrd.img-VERSION for each kernel. It holds neither minik8s nor a scenario. At boot it mounts the second disk
# at /e2e and runs /e2e/guest.sh.
#
# usage: [VARIANT=NAME] rootfs.sh DIR [MIRROR...]
#   hosts   the default: Debian 12 with Linux 6.1 and 6.12, and the programs that share a host with minik8s
#   fresh   a minimal installation with Linux 6.1
#   openrc  the same with OpenRC in place of systemd
#   podman  the same as fresh, with podman
#   user    the same as fresh, with login sessions, systemd-resolved and the prerequisites of rootless clusters
#   trixie  Debian 13 with its standard kernel, and the packages in PACKAGES
set -euo pipefail
out=${1:?usage: rootfs.sh DIR [MIRROR...]}

variant=${VARIANT:-hosts}
release=bookworm linux=6.1 kernel=linux-image-cloud-amd64
packages=udev,kmod,apparmor,nftables,iproute2,procps,netbase,ca-certificates,curl,jq,sudo
case $variant in
hosts)
  packages+=,systemd-sysv,dbus,linux-image-6.12-cloud-amd64
  packages+=,firewalld,ufw,iptables,docker.io,dnsmasq,systemd-resolved,network-manager,crun,lxc,uidmap
  ;;
fresh) packages+=,systemd-sysv,dbus ;;
openrc) packages+=,sysvinit-core,openrc ;;
podman) packages+=,systemd-sysv,dbus,podman,crun,netavark,aardvark-dns,iptables ;;
user) packages+=,systemd-sysv,dbus,dbus-user-session,libpam-systemd,systemd-resolved,passt,uidmap ;;
trixie)
  release=trixie linux=6.12 kernel=linux-image-amd64
  packages+=",systemd-sysv,dbus,${PACKAGES:?}"
  ;;
*) echo "unknown VARIANT $variant" >&2 && exit 2 ;;
esac

mkdir -p "$out"
root=$(mktemp -d "$out/root.XXXXXX")
trap 'rm -rf --one-file-system "$root"' EXIT
chmod 755 "$root"

# Emulation is slow: the initial RAM disk has only the disk's drivers.
mkdir -p "$root/etc/initramfs-tools/conf.d"
printf 'MODULES=list\nCOMPRESS=gzip\nRESUME=none\n' >"$root/etc/initramfs-tools/conf.d/small"
printf 'virtio_pci\nvirtio_blk\next4\n' >"$root/etc/initramfs-tools/modules"
mmdebstrap --quiet --variant=minbase --skip=check/empty --include="$kernel,$packages" \
  --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
  $release "$root" "${@:2}"

rm -f "$root/etc/resolv.conf"
echo 'nameserver 10.0.2.3' >"$root/etc/resolv.conf"
echo vm >"$root/etc/hostname"
echo '127.0.0.1 localhost vm' >"$root/etc/hosts"
systemd_id=$(tr -d - </proc/sys/kernel/random/uuid)
echo "$systemd_id" >"$root/etc/machine-id"
mkdir "$root/e2e"
echo '/dev/vdb /e2e ext4 ro 0 0' >"$root/etc/fstab"
if [ "$variant" = openrc ]; then
  echo "e2e:2:once:/bin/sh -c '/e2e/guest.sh >/dev/ttyS0 2>&1; poweroff -f'" >>"$root/etc/inittab"
else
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
  chroot "$root" systemctl --quiet mask getty.target timers.target e2scrub_reap.service
fi
for file in {vmlinuz,initrd.img}-$linux; do cp "$root/boot/$file".* "$out/$file"; done
[ "$variant" != trixie ] || chroot "$root" systemctl --quiet disable nginx docker-registry
if [ "$variant" = hosts ]; then
  # A scenario starts the services that it needs.
  chroot "$root" systemctl --quiet disable firewalld ufw docker docker.socket containerd dnsmasq systemd-resolved \
    NetworkManager NetworkManager-wait-online lxc lxc-net lxc-monitord
  for file in {vmlinuz,initrd.img}-6.12; do cp "$root/boot/$file".* "$out/$file"; done
fi

rm -f "$out/root.img.new"
mkfs.ext4 -q -d "$root" "$out/root.img.new" 8G
mv "$out/root.img.new" "$out/root.img"
