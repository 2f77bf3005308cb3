#!/bin/bash
# Writes the image debian:test with Debian 12's packages, as `docker save` would. It has the VOLUME of docker:dind.
#
# usage: image.sh ARCHIVE PACKAGE...
set -euo pipefail
archive=$(realpath -m "${1:?usage: image.sh ARCHIVE PACKAGE...}")
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

mmdebstrap --quiet --variant=essential --include="busybox-static,util-linux,mount ${*:2}" --dpkgopt=force-unsafe-io \
  --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' bookworm layer.tar
cat >config.json <<JSON
{"os": "linux", "architecture": "$(dpkg --print-architecture)", "config": {"Volumes": {"/var/lib/docker": {}}},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(openssl sha256 -r layer.tar | cut -d ' ' -f 1)"]}}
JSON
echo '[{"Config": "config.json", "RepoTags": ["debian:test"], "Layers": ["layer.tar"]}]' >manifest.json
mkdir -p "$(dirname "$archive")"
tar -cf "$archive.new" manifest.json config.json layer.tar
mv "$archive.new" "$archive"
