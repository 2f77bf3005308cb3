#!/bin/bash
# Runs run.sh in a virtual machine with cgroup v2.
#
# usage: vm.sh MINIK8S PROGRAMS ROOTFS LOGS [ARGUMENT OF compare.py...]
set -euo pipefail
[ $# -ge 4 ] || { sed -n '2,4s/^# \?//p' "$0" >&2; exit 2; }
here=$(dirname "$(realpath "$0")") arguments=("${@:5}")

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
mkdir -p "$dir/programs" "$4"
cp "$2"/{kubelet,containerd,containerd-shim-runc-v2,runc} "$dir/programs"
declare -p arguments >"$dir/settings.sh"
"$here/../../machines/hosts/boot.sh" "$1" "$3" "$here/guest.sh" "$dir"/* \
  "$here"/../../{differential,lib,reference} </dev/null |
  sed -u 's/\r//g' | tee "$4/console.log"
grep -qax 'scenario passed' "$4/console.log"
