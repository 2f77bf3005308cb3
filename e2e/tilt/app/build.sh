#!/bin/sh
# Builds the image and pushes it, without a container engine. Needs Debian's busybox-static, umoci and skopeo.
# usage: build.sh REFERENCE
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

install -D /bin/busybox "$work/root/bin/busybox"
# Live updates run tar and rm in the container.
for program in sh tee httpd tar rm; do ln -s busybox "$work/root/bin/$program"; done
cp -R serve.sh www "$work/root"

image=$work/oci:web
umoci init --layout "$work/oci"
umoci new --image "$image"
tar --create --owner 0 --group 0 --directory "$work/root" --file "$work/layer.tar" .
umoci raw add-layer --image "$image" "$work/layer.tar"
umoci config --image "$image" --config.env PATH=/bin --config.cmd /serve.sh
skopeo copy --dest-tls-verify=false "oci:$image" "docker://$1"
