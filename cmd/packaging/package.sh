#!/bin/bash
# Writes the binary, the packages, the image, the bill of materials and the notices of one architecture to a directory.
#
# usage: package.sh ARCH BINARY IMAGE-ROOT DIR
#   IMAGE-ROOT  the image's packages, from extract-packages.sh
# DEBFULLNAME and DEBEMAIL name the package's maintainer. The default address is a placeholder that reaches nobody.
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"
arch=${1:?usage: package.sh ARCH BINARY IMAGE-ROOT DIR} binary=$2 image_root=$3 out=$4

# The commit's time orders the packages of one version. A tilde sorts a release candidate before its release.
package_version=${version//-/\~}+git$(date -u -d "@$SOURCE_DATE_EPOCH" +%Y%m%d%H%M%S).$commit

check_binary() {
  local headers
  headers=$(readelf --file-header --program-headers "$binary")
  [[ $headers = *Machine:*"$elf_machine"* ]] || fail "$binary is not a binary for $arch"
  [[ $headers != *INTERP* ]] || fail "$binary is linked dynamically: unset RUSTFLAGS and build again"
  [ -z "${MINIK8S_PUBLISHER_KEY:-}" ] || require_key_in_binaries "$MINIK8S_PUBLISHER_KEY" "$binary"
  grep -qF "$version+$commit" "$binary" ||
    echo "warning: $binary is not a build of $version+$commit: set MINIK8S_COMMIT to its commit" >&2
}

install_program() { # ROOT
  install -D "$binary" "$1/usr/bin/minik8s"
  install -D -m 644 <(echo 'source <(minik8s completion bash)') "$1/usr/share/bash-completion/completions/minik8s"
}

install_notices() { # DIR
  install -D -m 644 "$repository/LICENSE" "$1/copyright"
  install -m 644 "$out/minik8s-notices-$arch.txt" "$1/notices.txt"
  install -m 644 "$out/minik8s-sbom-$arch.cdx.json" "$1/sbom.cdx.json"
}

build_deb() {
  local root=$dir/deb
  install_program "$root"
  install_notices "$root/usr/share/doc/minik8s"
  install -D -t "$root/DEBIAN" "$here"/deb/*
  cat >"$root/DEBIAN/control" <<END
Package: minik8s
Version: $package_version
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
  dpkg-deb --root-owner-group -Zgzip "-z${GZIP_LEVEL:-9}" --build "$root" "$out/minik8s-linux-$arch.deb" >/dev/null
}

build_rpm() {
  local root=$dir/rpm
  install_program "$root"
  install_notices "$root/usr/share/licenses/minik8s"
  rpmbuild -bb --quiet --target "$rpm_arch-linux" --define "_topdir $dir/rpmbuild" --dbpath "$dir/rpmdb" \
    --define "_binary_payload w${GZIP_LEVEL:-9}.gzdio" --define "package_version $package_version" \
    --define "package_root $root" --define "package_scripts $here/deb" "$here/minik8s.spec" >/dev/null
  mv "$dir/rpmbuild/RPMS/$rpm_arch"/*.rpm "$out/minik8s-linux-$arch.rpm"
}

build_image() {
  local root=$dir/image config
  install -D "$binary" "$root/usr/local/bin/minik8s"
  install "$here/image/entrypoint.sh" "$root/usr/local/bin/entrypoint"
  install_notices "$root/usr/share/doc/minik8s"
  # The notices of Debian's packages refer to these texts.
  cp -R /usr/share/common-licenses "$root/usr/share"
  install -d "$root"/{etc/ssl/certs,root,run,var/lib/minik8s,var/log}
  install -d -m 1777 "$root/tmp"
  awk 1 "$image_root"/usr/share/ca-certificates/mozilla/*.crt >"$root/etc/ssl/certs/ca-certificates.crt"
  # Vulnerability scanners need the distribution that the packages are from.
  cp -L /etc/os-release /etc/debian_version "$root/etc"
  echo 'root:x:0:0:root:/root:/bin/sh' >"$root/etc/passwd"
  echo 'root:x:0:' >"$root/etc/group"
  config=$(jq -n --arg version "$version" --arg commit "$commit" '{
    Entrypoint: ["/usr/local/bin/entrypoint"], Cmd: ["server", "--node"],
    Env: ["PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "_MINIK8S_IMAGE=1"],
    Volumes: {"/var/lib/minik8s": {}}, ExposedPorts: {"6443/tcp": {}},
    Labels: {"org.opencontainers.image.version": $version, "org.opencontainers.image.revision": $commit}
  }')
  "$here/oci-archive.sh" "$out/minik8s-image-$arch.tar" localhost/minik8s:latest "$arch" "$config" "$image_root" "$root"
}

case $arch in
amd64) elf_machine=X86-64 rpm_arch=x86_64 ;;
arm64) elf_machine=AArch64 rpm_arch=aarch64 ;;
*) fail "unknown architecture $arch: use amd64 or arm64" ;;
esac
check_binary
install -D "$binary" "$out/minik8s-linux-$arch"
"$here/sbom.py" "$version+$commit" "$arch" "$binary" "$image_root" "$out"
build_deb
build_rpm
build_image
