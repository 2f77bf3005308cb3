#!/bin/bash
# Follows each page of docs/tutorials that has commands, on machines of its own, and exits with 0 only if all pass.
# README.md describes how a page is read, and what stands in for systemd, Docker Hub, Let's Encrypt, Docker and k3s.
# The source cluster of move-from-k3s is not k3s, but minik8s with the paths, the service and the class names of k3s.
#
# usage: run.sh MINIK8S IMAGES LOGS [PAGE...]    IMAGES is the layout of images.sh
set -euo pipefail
: "${3:?usage: run.sh MINIK8S IMAGES LOGS [PAGE...]}"
here=$(dirname "$(realpath "$0")") logs=$3 pages=("${@:4}")

[ ${#pages[@]} -gt 0 ] || mapfile -t pages < <(grep -l '```' "$here"/../../../docs/tutorials/*.md | xargs basename -s .md)
failed=0
for page in "${pages[@]}"; do
  start=$SECONDS
  rm -rf "${logs:?}/$page"
  if "$here/pages/$page.sh" "$1" "$2" "$logs/$page"; then
    echo "$page passed in $((SECONDS - start)) s"
  else
    echo "$page FAILED after $((SECONDS - start)) s: see $logs/$page"
    failed=1
  fi
done
exit $failed
