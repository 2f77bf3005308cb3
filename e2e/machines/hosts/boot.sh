#!/bin/bash
# Boots a virtual machine, which runs a script with the steps of lib.sh and powers off. Its console is this command's
# input and output. Needs kubectl on the PATH, but no KVM.
#
# usage: boot.sh MINIK8S ROOTFS SCRIPT [FILE...]
#   MINIK8S is empty if the script installs minik8s
#   ROOTFS  a directory from rootfs.sh; the machine does not change it
#   SCRIPT  its comments `# cpus: N`, `# memory: MIB`, `# linux: VERSION`, `# kernel: PARAMETERS`,
#           `# reboot: reset` and `# variant: arm64` configure it
#   FILE    is copied to /e2e, the script's working directory
#
# /dev/vdc is an empty disk. TAP names a tap device to connect the machine to. Without it, the machine reaches neither
# this host nor a network.
set -euo pipefail
[ $# -ge 3 ] || { sed -n '2,13s/^# \?//p' "$0" >&2; exit 2; }
here=$(dirname "$(realpath "$0")")
binary=$1 rootfs=$2 script=$3 files=("${@:4}")

readonly DEFAULT_MEMORY_MIB=2048 DEFAULT_LINUX=6.1
# With randomized addresses, QEMU translates the code of every new process again. The rest saves the kernel work.
readonly FAST_EMULATION='norandmaps mitigations=off cryptomgr.notests init_on_alloc=0 tsc=reliable no_timer_check'

setting() { # NAME DEFAULT
  grep -oP "^# $1: \K.*" "$script" || echo "$2"
}

# The second disk, which the machine mounts at /e2e.
build_disk() {
  cp -r "$here" "$dir/disk"
  cp "$here/../../lib/network.sh" "$dir/disk"
  cp "$script" "$dir/disk/script.sh"
  [ ${#files[@]} = 0 ] || cp -rH "${files[@]}" "$dir/disk"
  mkdir "$dir/disk/bin"
  [ "$variant" = arm64 ] || install "$(command -v kubectl)" "$dir/disk/bin/kubectl"
  [ -z "$binary" ] || install "$binary" "$dir/disk/bin/minik8s"
  sed 's|@BINARY@|/usr/local/bin/minik8s|; s|@ROLE@|server --node|' "$here/../../../cmd/machine/src/install/minik8s.service" \
    >"$dir/disk/minik8s.service"
  mkfs.ext4 -q -O ^has_journal -d "$dir/disk" "$dir/disk.img" "$(($(du -sm "$dir/disk" | cut -f1) * 2))M" >/dev/null
}

variant=$(setting variant '')
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
build_disk
# QEMU replaces this shell and inherits the open disk, so no file is left when it is killed.
exec {disk}<"$dir/disk.img"
rm -rf "$dir"

linux=$(setting linux $DEFAULT_LINUX)
network=user,restrict=on
[ -z "${TAP:-}" ] || network=tap,ifname=$TAP,script=no,downscript=no
qemu=(qemu-system-x86_64 -cpu Westmere) console=ttyS0
[ "$variant" != arm64 ] || qemu=(qemu-system-aarch64 -machine virt -cpu cortex-a76) console=ttyAMA0
exec "${qemu[@]}" -accel tcg -smp "$(setting cpus 1)" -m "$(setting memory $DEFAULT_MEMORY_MIB)" \
  -nodefaults -display none -serial stdio -action "reboot=$(setting reboot shutdown)" -snapshot \
  -kernel "$rootfs/vmlinuz-$linux" -initrd "$rootfs/initrd.img-$linux" \
  -append "root=/dev/vda rw console=$console quiet panic=-1 net.ifnames=0 $FAST_EMULATION $(setting kernel '')" \
  -drive "file=$rootfs/root.img,format=raw,if=virtio" \
  -drive "file=/dev/fd/$disk,format=raw,if=virtio,snapshot=off,readonly=on" \
  -drive file.driver=null-co,file.read-zeroes=on,file.size=4G,format=raw,if=virtio -nic "$network,model=virtio-net-pci"
