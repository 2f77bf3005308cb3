#!/bin/bash
# A database in a StatefulSet, on a machine whose power fails while rows are written: all that were committed are there when it
# comes back, and in another pod, too. By hand, as root on Debian; takes some minutes:
#   e2e/machines/vm/postgres.sh target/release/minik8s
set -euo pipefail
binary=$(realpath "${1:?usage: postgres.sh MINIK8S}")
cd "$(dirname "$0")"
apt-get install -y --no-install-recommends postgresql-15 e2fsprogs >/dev/null
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
export DISK=$dir/disk IMAGE=postgres
truncate -s 4G "$DISK"; mkfs.ext4 -q "$DISK"
for boot in first second; do ./boot.sh "$binary" postgres-steps postgres.yaml | tee "$dir/$boot"; done
last=$(grep -o 'committed [0-9]*' "$dir/first" | tail -n 1 | cut -d' ' -f2)
for where in 'after' 'in another pod'; do
  rows=$(grep -o "^$where: [0-9]*|[0-9]*" "$dir/second" | grep -o '[0-9]*|[0-9]*')
  [ "${rows%|*}" = "${rows#*|}" ] && [ "${rows#*|}" -ge "$last" ]
done
echo "fine: $last rows were committed before the power failed, and all are there"
