#!/bin/bash
# Builds the web app's image and those that Flannel's manifest names, under their paths and tags.
#
# usage: images.sh FLANNEL LAYOUT
#   FLANNEL  the output of build.sh
set -euo pipefail
[ $# = 2 ] || { echo "usage: images.sh FLANNEL LAYOUT" >&2; exit 2; }
flannel=$(realpath "$1") layout=$(realpath -m "$2") here=$(dirname "$(realpath "$0")")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
umask 022

image() { python3 "$here/../../conformance/mkimage.py" "$layout" "$@"; }
name_in_manifest() { grep -m 1 -o "flannel-io/$1:.*" "$flannel/kube-flannel.yml"; }

# Leaves the layers `base` (busybox) and `web` (nginx and curl).
"$here/../../images.sh" .
image library/nginx:latest --layers base web --cmd nginx

install -D "$here/plugin.sh" plugin/flannel
image "$(name_in_manifest flannel-cni-plugin)" --layers base plugin

install -D "$flannel/flannel" daemon/opt/bin/flanneld
install -D "$flannel/install_conf" daemon/opt/bin/install-conf
iptables=(/usr/sbin/xtables-nft-multi /usr/lib/*/xtables/*.so)
mapfile -t libraries < <(ldd "$flannel/flannel" "${iptables[@]}" | grep -oP '/\S+(?= \()' | sort -u)
for file in "${iptables[@]}" "${libraries[@]}"; do install -D "$file" "daemon$file"; done
for name in ip{,6}tables{,-save,-restore}; do ln -s xtables-nft-multi "daemon/usr/sbin/$name"; done
image "$(name_in_manifest flannel)" --layers base daemon
