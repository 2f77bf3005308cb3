#!/bin/bash
# Writes the binary, the Debian package and the image of one architecture to a directory.
#
# usage: package.sh ARCH BINARY IMAGE-ROOT DIR
#   IMAGE-ROOT  the image's packages, from extract-packages.sh
# DEBFULLNAME and DEBEMAIL name the package's maintainer. The default address is a placeholder that reaches nobody.
set -euo pipefail
arch=${1:?usage: package.sh ARCH BINARY IMAGE-ROOT DIR} binary=$2 image_root=$3 out=$4
here=$(dirname "$(realpath "$0")")

build_deb() {
  local root=$dir/deb
  install -D "$binary" "$root/usr/bin/minik8s"
  install -D -m 644 "$here/../../LICENSE" "$root/usr/share/doc/minik8s/copyright"
  install -D -m 644 <(echo 'source <(minik8s completion bash)') "$root/usr/share/bash-completion/completions/minik8s"
  install -D -t "$root/DEBIAN" "$here"/deb/*
  # The commit's time orders the packages of one version.
  cat >"$root/DEBIAN/control" <<END
Package: minik8s
Version: $version+git$(date -u -d "@$SOURCE_DATE_EPOCH" +%Y%m%d%H%M%S).$commit
Architecture: $arch
Maintainer: ${DEBFULLNAME:-The minik8s project} <${DEBEMAIL:-maintainers@minik8s.invalid}>
Section: admin
Priority: optional
Installed-Size: $(du -sk "$root/usr" | cut -f1)
Depends: nftables (>= 1.0.2), ca-certificates
Description: Kubernetes distribution in one binary
 It includes the API server, a replicated store, the scheduler, the
 controllers, a container runtime, the pod network, DNS and an ingress.
END
  dpkg-deb --root-owner-group -Zgzip --build "$root" "$out/minik8s-linux-$arch.deb" >/dev/null
}

build_image() {
  local root=$dir/image config
  install -D "$binary" "$root/usr/local/bin/minik8s"
  install "$here/image/entrypoint.sh" "$root/usr/local/bin/entrypoint"
  install -d "$root"/{etc/ssl/certs,root,run,var/lib/minik8s,var/log}
  install -d -m 1777 "$root/tmp"
  awk 1 "$image_root"/usr/share/ca-certificates/mozilla/*.crt >"$root/etc/ssl/certs/ca-certificates.crt"
  echo 'root:x:0:0:root:/root:/bin/sh' >"$root/etc/passwd"
  echo 'root:x:0:' >"$root/etc/group"
  config=$(jq -n --arg version "$version" --arg commit "$commit" '{
    Entrypoint: ["/usr/local/bin/entrypoint"], Cmd: ["server", "--node"],
    Env: ["PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"],
    Volumes: {"/var/lib/minik8s": {}}, ExposedPorts: {"6443/tcp": {}},
    Labels: {"org.opencontainers.image.version": $version, "org.opencontainers.image.revision": $commit}
  }')
  "$here/oci-archive.sh" "$out/minik8s-image-$arch.tar" localhost/minik8s:latest "$arch" "$config" "$image_root" "$root"
}

headers=$(readelf --program-headers "$binary")
[[ $headers != *INTERP* ]] || { echo "$binary is linked dynamically: unset RUSTFLAGS and build again" >&2; exit 1; }
version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$here/../../Cargo.toml")
commit=${MINIK8S_COMMIT:-$(git -C "$here" rev-parse --short=12 HEAD)}
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$here" log -1 --format=%ct)}
export SOURCE_DATE_EPOCH
umask 022
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
install -D "$binary" "$out/minik8s-linux-$arch"
build_deb
build_image
