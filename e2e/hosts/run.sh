#!/bin/bash
# Boots one virtual machine for each scenario, and exits with 0 only if all pass. Needs kubectl on the PATH, but no KVM.
#
# usage: run.sh MINIK8S ROOTFS LOGS [SCENARIO...]
#   ROOTFS    a directory from rootfs.sh; the machines do not change it
#   LOGS      receives each machine's console as SCENARIO.log
#   SCENARIO  the name of a file in scenarios/, without .sh; all by default
#
# In a scenario, the comments `# memory: MIB` and `# kernel: PARAMETERS` configure the machine.
# SCENARIO_TIMEOUT (default 1h) limits each one.
set -euo pipefail
[ $# -ge 3 ] || { sed -n '2,10s/^# \?//p' "$0" >&2; exit 2; }
[ -x "$1" ] || { echo "$1 is not an executable: run 'make release'" >&2; exit 2; }
here=$(dirname "$(realpath "$0")")
binary=$1 rootfs=$2 logs=$3 scenarios=("${@:4}")

readonly DEFAULT_MEMORY_MIB=2048
# With randomized addresses, QEMU translates the code of every new process again.
readonly FAST_EMULATION='norandmaps mitigations=off cryptomgr.notests'

[ ${#scenarios[@]} -gt 0 ] || mapfile -t scenarios < <(basename -s .sh "$here"/scenarios/*.sh)
for name in "${scenarios[@]}"; do
  [ -f "$here/scenarios/$name.sh" ] || { echo "$here/scenarios has no $name.sh" >&2; exit 2; }
done

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT

# The second disk, which a machine mounts at /e2e.
build_disk() {
  cp -r "$here" "$dir/disk"
  install -D "$binary" "$dir/disk/bin/minik8s"
  install "$(command -v kubectl)" "$dir/disk/bin/kubectl"
  "$here/../images.sh" "$dir/images"
  tar -C "$dir/images/oci" -cf "$dir/disk/images.tar" .
  sed -n '/^\[Unit\]$/,/^WantedBy=/p' "$here/../../docs/install/systemd.md" >"$dir/disk/minik8s.service"
  mkfs.ext4 -q -O ^has_journal -d "$dir/disk" "$dir/disk.img" "$(($(du -sm "$dir/disk" | cut -f1) * 2))M" >/dev/null
}

# restrict=on keeps the machine from this host and from every other network.
boot() { # SCENARIO
  local memory parameters
  memory=$(sed -n 's/^# memory: //p' "$here/scenarios/$1.sh")
  parameters=$(sed -n 's/^# kernel: //p' "$here/scenarios/$1.sh")
  timeout --foreground "${SCENARIO_TIMEOUT:-1h}" qemu-system-x86_64 -accel tcg -cpu Westmere -smp 1 \
    -m "${memory:-$DEFAULT_MEMORY_MIB}" -nodefaults -display none -serial stdio -no-reboot -snapshot \
    -kernel "$rootfs/vmlinuz" -initrd "$rootfs/initrd.img" \
    -append "root=/dev/vda rw console=ttyS0 quiet panic=-1 net.ifnames=0 $FAST_EMULATION scenario=$1 $parameters" \
    -drive "file=$rootfs/root.img,format=raw,if=virtio" -drive "file=$dir/disk.img,format=raw,if=virtio" \
    -nic user,model=virtio-net-pci,restrict=on </dev/null
}

mkdir -p "$logs"
build_disk
failed=0
for name in "${scenarios[@]}"; do
  start=$SECONDS
  boot "$name" | sed -u 's/\r//g' | tee "$logs/$name.log" | { grep --line-buffered -aE '^(ok|FAILED): ' || true; } || true
  if grep -qax 'scenario passed' "$logs/$name.log"; then
    echo "$name passed in $((SECONDS - start)) s"
  else
    echo "$name FAILED after $((SECONDS - start)) s: see $logs/$name.log"
    failed=1
  fi
done
exit $failed
