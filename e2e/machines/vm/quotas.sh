#!/bin/bash
# A claim on a disk with project quotas holds as much as it says, and more when it is raised. By hand, as root on Debian; takes
# some minutes:
#   e2e/machines/vm/quotas.sh target/release/minik8s [ext4|xfs]...
set -euo pipefail
binary=$(realpath "${1:?usage: quotas.sh MINIK8S [ext4|xfs]...}"); shift
[ $# != 0 ] || set -- ext4 xfs
cd "$(dirname "$0")"
apt-get install -y --no-install-recommends e2fsprogs xfsprogs >/dev/null
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
export DISK_OPTIONS=prjquota
for kind; do
  export DISK=$dir/$kind
  truncate -s 4G "$DISK"
  if [ "$kind" = ext4 ]; then mkfs.ext4 -q -O quota,project "$DISK"; else mkfs.xfs -q "$DISK"; fi
  ./boot.sh "$binary" quotas-steps quotas.yaml | tee "$dir/said"
  for line in 'size 8192' 'stopped at [78]M' 'then 12M' 'the node says 16777216' \
    'after a failed overwrite 16777216' 'nothing is left'; do grep -q "^$line" "$dir/said"; done
  echo "fine: $kind holds a claim to its size"
done
