#!/bin/sh
# Unpacks Debian 12 packages and their dependencies for any architecture. It runs none of their programs.
#
# usage: extract-packages.sh ARCH DIR PACKAGE[,PACKAGE...]
set -eu
arch=${1:?usage: extract-packages.sh ARCH DIR PACKAGE[,PACKAGE...]} dir=$2 packages=$3
rm -rf "$dir.new"
mkdir -p "$dir.new"
mmdebstrap --quiet --variant=extract --skip=cleanup/apt/cache --architectures="$arch" --include="$packages" \
  bookworm "$dir.new"
# For the bill of materials, and for image scanners.
for package in "$dir.new"/var/cache/apt/archives/*.deb; do
  dpkg-deb --field "$package"
  printf 'Status: install ok installed\n\n'
done >"$dir.new/var/lib/dpkg/status"
rm -rf "$dir.new"/dev/* "$dir.new/etc/apt" "$dir.new/etc/hostname" "$dir.new/etc/resolv.conf" "$dir.new/var/cache/apt" \
  "$dir.new/var/lib/apt" "$dir.new/usr/share/man" "$dir.new/usr/share/locale" "$dir"
if [ -e "$dir.new/bin/busybox" ]; then
  for applet in $(busybox --list); do
    [ -e "$dir.new/bin/$applet" ] || ln -s busybox "$dir.new/bin/$applet"
  done
fi
mv "$dir.new" "$dir"
