#!/bin/bash
# The machines of docs/tutorials/production-cluster.md, which share a directory in place of a NAS.
set -euo pipefail
# shellcheck source=../lib.sh
. "$(dirname "$0")/../lib.sh"

start_internet shop.example.com,10.0.0.{1,2,3}
start_pebble
# A backup on the file system of a server would not count.
mount --mkdir -t tmpfs -o mode=755 nas "$CLUSTER_DIR/nas"
for number in 1 2 3; do
  add_machine server-$number 10.0.0.$number
  on server-$number mount --mkdir --bind "$CLUSTER_DIR/nas" /mnt/backups
done
follow_page
