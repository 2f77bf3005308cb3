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
#   desktop Debian 13 with Avahi, systemd-resolved, Btrfs, a time zone and a German locale
#   sid     Debian sid with Rust coreutils and sudo-rs, and what the variant user has
#   selinux Debian 13 with SELinux, firewalld, NetworkManager, XFS and the nsswitch.conf of Fedora
#   zfs     Debian 13 with ZFS, whose module is compiled here
#   arm64   Debian 13 for arm64 with 16 KiB pages, and kubectl. DIR/images.tar has the test images for it. This
#           machine must run arm64 programs, as with qemu-user-static
set -euo pipefail
out=${1:?usage: rootfs.sh DIR [MIRROR...]}

variant=${VARIANT:-hosts}
release=bookworm linux=6.1 kernel=linux-image-cloud-amd64 console=ttyS0
packages=udev,kmod,apparmor,nftables,iproute2,procps,netbase,ca-certificates,curl,jq,sudo
options=(--dpkgopt='path-exclude=/usr/share/locale/*')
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
desktop)
  release=trixie linux=6.12
  packages+=,systemd-sysv,dbus,avahi-daemon,libnss-mdns,libnss-systemd,systemd-resolved,locales,tzdata,btrfs-progs
  options=()
  ;;
sid)
  release=sid linux=latest
  packages+=,systemd-sysv,dbus,dbus-user-session,libpam-systemd,systemd-resolved,passt,uidmap,rust-coreutils,sudo-rs
  packages+=,libnss-myhostname,libnss-resolve,libnss-systemd,util-linux-extra
  # The index of sid is valid for a week, which a snapshot or a mirror may exceed. Its signature is still checked.
  options+=(--aptopt='Acquire::Check-Valid-Until false')
  ;;
selinux)
  release=trixie linux=6.12
  packages=${packages/,apparmor/},systemd-sysv,dbus,selinux-policy-default,policycoreutils,firewalld,network-manager
  packages+=,xfsprogs,systemd-resolved,libnss-myhostname,libnss-resolve,libnss-systemd
  ;;
zfs)
  release=trixie linux=6.12
  packages+=,systemd-sysv,dbus,linux-headers-cloud-amd64,zfs-dkms,zfsutils-linux
  options+=('--components=main,contrib')
  ;;
arm64)
  release=trixie linux=6.12 kernel=linux-image-arm64-16k console=ttyAMA0
  packages+=,systemd-sysv,dbus,kubectl,busybox-static,nginx
  options+=(--architectures=arm64)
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
  --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/doc/*' "${options[@]}" \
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
# SELinux does not let systemd execute a file without a label.
ExecStart=/bin/bash /e2e/guest.sh
StandardOutput=file:/dev/$console
KillMode=process

[Install]
WantedBy=multi-user.target
UNIT
  chroot "$root" systemctl --quiet enable scenario
  chroot "$root" systemctl --quiet mask getty.target timers.target e2scrub_reap.service
fi
for file in vmlinuz initrd.img; do
  if [ $linux = latest ]; then version=''; else version=$linux.; fi
  cp "$root/boot/$file-$version"* "$out/$file-$linux"
done

case $variant in
trixie) chroot "$root" systemctl --quiet disable nginx docker-registry ;;
hosts)
  # A scenario starts the services that it needs.
  chroot "$root" systemctl --quiet disable firewalld ufw docker docker.socket containerd dnsmasq systemd-resolved \
    NetworkManager NetworkManager-wait-online lxc lxc-net lxc-monitord
  for file in {vmlinuz,initrd.img}-6.12; do cp "$root/boot/$file".* "$out/$file"; done
  ;;
desktop)
  echo 'de_DE.UTF-8 UTF-8' >"$root/etc/locale.gen"
  chroot "$root" locale-gen >/dev/null
  echo LANG=de_DE.UTF-8 >"$root/etc/locale.conf"
  ln -sf /usr/share/zoneinfo/Asia/Tokyo "$root/etc/localtime"
  ;;
sid)
  chroot "$root" bash -ec 'cp --symbolic-link --force /usr/lib/cargo/bin/coreutils/* /usr/bin; ln -sf sudo-rs /usr/bin/sudo'
  ;;
selinux)
  sed -i 's/^hosts:.*/hosts: files myhostname resolve [!UNAVAIL=return] dns/
    s/^group:.*/group: files [SUCCESS=merge] systemd/' "$root/etc/nsswitch.conf"
  sed -i 's/^SELINUX=.*/SELINUX=enforcing/' "$root/etc/selinux/config"
  # As an administrator's session.
  sed -i '/^\[Service\]/a SELinuxContext=unconfined_u:unconfined_r:unconfined_t:s0' "$root/etc/systemd/system/scenario.service"
  # Debian's policy denies firewalld's replies to firewall-cmd.
  echo '(allow firewalld_t domain (dbus (send_msg)))' >"$root/etc/selinux/firewall-cmd.cil"
  chroot "$root" semodule --noreload --install /etc/selinux/firewall-cmd.cil
  chroot "$root" setfiles -F /etc/selinux/default/contexts/files/file_contexts /
  ;;
arm64)
  chroot "$root" systemctl --quiet disable nginx
  chroot "$root" bash -s /tmp/images <"$(dirname "$0")/../../images.sh"
  tar -C "$root/tmp/images/oci" -cf "$out/images.tar" .
  rm -r "$root/tmp/images"
  ;;
esac

rm -f "$out/root.img.new"
mkfs.ext4 -q -d "$root" "$out/root.img.new" 8G
mv "$out/root.img.new" "$out/root.img"
