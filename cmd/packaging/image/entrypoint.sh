#!/bin/sh
# Starts minik8s in its container image.
set -eu
case ${1:-} in
server | agent | dev)
  # A restarted container keeps its files, but these directories must be empty, as after a boot. Without --privileged
  # the mounts fail, which matters only to a node, and that reports what it lacks.
  for dir in /run/minik8s /run/minik8s-claims; do
    mkdir -p $dir
    mount -t tmpfs -o mode=700 tmpfs $dir 2>/dev/null || true
  done
  # Log collectors mount this file. It is not in the image, because each node needs its own ID.
  [ -s /etc/machine-id ] || tr -d - </proc/sys/kernel/random/uuid 2>/dev/null >/etc/machine-id || true
  # For volumes with mountPropagation.
  mount --make-rshared / 2>/dev/null || true
  ;;
esac
# tini reaps orphaned processes.
exec tini -s -- minik8s "$@"
