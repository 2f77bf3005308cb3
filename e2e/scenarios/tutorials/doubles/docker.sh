#!/bin/bash
# A double of `docker build -t NAME DIR` and `docker save NAME`, on buildah. Names are Docker Hub's, as under Docker.
set -euo pipefail
export STORAGE_DRIVER=vfs BUILDAH_ISOLATION=chroot CONTAINERS_REGISTRIES_CONF=$HOME/.config/registries.conf
install -D -m 644 /dev/stdin "$CONTAINERS_REGISTRIES_CONF" <<<'unqualified-search-registries = ["docker.io"]'
case $1:$# in
build:4) buildah build --quiet "$2" "docker.io/library/$3" "$4" ;;
save:2)
  archive=$(mktemp --dry-run --tmpdir=/var/tmp)
  buildah push --quiet "docker.io/library/$2" "docker-archive:$archive:$2"
  cat "$archive"
  ;;
*) echo "this double has no \`docker $*\`" >&2 && exit 1 ;;
esac
