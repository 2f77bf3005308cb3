#!/bin/bash
# Boots a virtual machine with Debian's kernel and a cluster of one node, does there what STEPS says, and stops; prints what it
# said. It needs no /dev/kvm. STEPS finds kubectl ready, and FILES and the images of images.sh beside it. With a file as DISK in the
# environment, which has ext4 or XFS, all that the cluster keeps is there, mounted with DISK_OPTIONS; IMAGE is one that is only
# made when asked for. FLAGS are given to `minik8s dev`.
#   boot.sh MINIK8S STEPS [FILE...]
set -euo pipefail
binary=$(realpath "$1") steps=$2; shift 2
here=$(realpath "$(dirname "$0")")
apt-get install -y --no-install-recommends qemu-system-x86 nftables busybox-static cpio >/dev/null
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
kernel=$(apt-cache depends linux-image-cloud-amd64 | grep -o 'linux-image-[0-9][^ ]*')
(cd "$dir" && apt-get -o APT::Sandbox::User=root download "$kernel" >/dev/null && dpkg-deb -x linux-image-*.deb kernel)

root=$dir/root
mkdir -p "$root"/{bin,sbin,usr/sbin,proc,sys,dev,tmp,run,var/lib,root,etc,new,lib}
cp "$(command -v busybox)" "$root/bin/busybox"
busybox --list | grep -v '^busybox$' | while read -r name; do ln -s busybox "$root/bin/$name"; done
ln -s /bin/busybox "$root/sbin/modprobe"
nft=$(readlink -f "$(command -v nft)")
cp "$nft" "$root/usr/sbin/nft"
ldd "$nft" | grep -o '/[^ ]*' | xargs cp --parents -t "$root"
cp "$(readlink -f "$(command -v kubectl)")" "$root/bin/kubectl"
strip -o "$root/bin/minik8s" "$binary"
cp -r "$dir/kernel/lib/modules" "$root/lib/"
busybox depmod -b "$root" "$(ls "$root/lib/modules")"
"$here/../../images.sh" "$dir/images" "${IMAGE:-}" >/dev/null
tar -C "$dir/images/oci" -cf "$root/root/images.tar" .
[ $# = 0 ] || cp "$@" "$root/root/"
cp "$steps" "$root/root/steps"
echo "${FLAGS:-}" >"$root/root/flags"
echo 'root:x:0:0::/root:/bin/sh' >"$root/etc/passwd"
echo '127.0.0.1 localhost vm' >"$root/etc/hosts"
touch "$root/etc/machine-id"
cp "$here/init" "$root/init"
cp "$here/try" "$root/sbin/try"
(cd "$root" && find . | cpio -o -H newc 2>/dev/null | gzip -1) >"$dir/initrd"
rm -r "$root" "$dir/images"

timeout 600 qemu-system-x86_64 -accel tcg -cpu max -smp 2 -m 6144 -kernel "$dir"/kernel/boot/vmlinuz-* \
  -initrd "$dir/initrd" -append "console=ttyS0 quiet panic=-1 disk_options=${DISK_OPTIONS:-}" -nographic -no-reboot \
  -nic user,model=virtio-net-pci ${DISK:+-drive "file=$DISK,format=raw,if=virtio"} </dev/null
