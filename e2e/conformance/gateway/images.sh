#!/bin/bash
# Builds the images of the Gateway API conformance suite, under upstream's paths and tags.
#
# usage: images.sh PROGRAMS LAYOUT
set -euo pipefail
[ $# = 2 ] || { echo "usage: images.sh PROGRAMS LAYOUT" >&2; exit 2; }
layers=$(mktemp -d)
trap 'rm -rf "$layers"' EXIT
for program in echo-basic coredns; do
  install -D "$1/$program" "$layers/$program/$program"
done
mkimage=$(dirname "$0")/../mkimage.py
python3 "$mkimage" "$2" gateway-api/echo-basic:{v1.5.1,v1.6.0-dev.2,v1.6.0-dev.3} \
  --layers "$layers/echo-basic" --entrypoint /echo-basic --user 65532:65532
# As root, because the layer cannot have the file capability with which upstream's image binds port 53.
python3 "$mkimage" "$2" coredns/coredns:v1.12.2 --layers "$layers/coredns" --entrypoint /coredns
