#!/bin/bash
# Builds the images of Kubernetes' end-to-end tests from Go programs and Debian packages, under upstream's paths and tags.
# The packages and programs are listed in ../suites.mk.
#
# usage: images.sh PROGRAMS LAYOUT [full]
#   full  adds the images that only this set of tests needs
set -euo pipefail
[ $# -ge 2 ] || { echo "usage: images.sh PROGRAMS LAYOUT [full]" >&2; exit 2; }
programs=$(realpath "$1") layout=$(realpath -m "$2") here=$(dirname "$(realpath "$0")")
kubernetes=$(go -C "$here" list -m -f '{{.Dir}}' k8s.io/kubernetes)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# Each directory in here becomes a layer.
cd "$work"
umask 022

image() { python3 "$here/mkimage.py" "$layout" "$@"; }

add_libraries() { # LAYER EXECUTABLE
  local library
  # Debian's libraries, since an image has no ld.so.cache to find those of other directories.
  local debian=/lib/$HOSTTYPE-linux-gnu
  LD_LIBRARY_PATH=$debian ldd "$2" | grep -o '/[^ ]*' | while read -r library; do install -D "$library" "$1$library"; done
}

add_commands() { # LAYER COMMAND...
  local name path
  for name in "${@:2}"; do
    path=$(PATH=/usr/sbin:/usr/bin:/sbin:/bin command -v "$name") || { echo "$name is not installed" >&2; exit 1; }
    install -D "$path" "$1/usr/bin/$name"
    add_libraries "$1" "$path"
  done
}

unpack_package() { # NAME, into NAME-package
  apt-get -qq download "$1" 2>/dev/null || { apt-get -qq update && apt-get -qq download "$1"; }
  dpkg -x "$1"_*.deb "$1-package"
}

base_layer() {
  local applet
  mkdir -p base/{bin,dev,etc,home,proc,root,sys,tmp,var/tmp}
  chmod 1777 base/{,var/}tmp
  printf '%s\n' root:x:0:0:root:/root:/bin/sh nobody:x:65534:65534:nobody:/:/bin/sh >base/etc/passwd
  printf '%s\n' root:x:0: nogroup:x:65534: >base/etc/group

  # The shell of busybox-static prefers its own applets (nc, ip) to the PATH. The dynamic build does not, but its package
  # conflicts with busybox-static, so it is only unpacked.
  unpack_package busybox
  install "$(find busybox-package -type f -path '*/bin/busybox')" base/bin/busybox
  add_libraries base base/bin/busybox
  for applet in $(base/bin/busybox --list | grep -vx -e busybox -e sh); do ln -s busybox "base/bin/$applet"; done
  # Debian builds busybox without this applet.
  add_commands base printenv

  # Tests look for variables such as data-1 with `sh -c env`. Upstream's newer shell passes them on; Debian 12's drops them.
  gcc -Os -static -o base/bin/sh -xc - <<'C'
#include <string.h>
#include <unistd.h>
int main(int argc, char **argv) {
  if (argc == 3 && !strcmp(argv[1], "-c") && !strcmp(argv[2], "env")) execl("/bin/busybox", "env", (char *)0);
  execv("/bin/busybox", argv);
  return 127;
}
C
  # Debian 12's busybox crashes on `wget -T`.
  install -D /dev/stdin base/usr/bin/wget <<'SH'
#!/bin/sh
for a; do shift; if [ "$next" ]; then t=$a; next=; elif [ "$a" = -T ]; then next=1; else set -- "$@" "$a"; fi; done
exec ${t:+timeout $t} /bin/busybox wget "$@"
SH
}

# What the tests use of the Debian- and Alpine-based images.
tools_layer() {
  local perl_base
  add_commands tools bash dig nslookup host curl nc.openbsd ip ss iperf getent perl
  mkdir -p tools/{etc,bin}
  ln -s ../usr/bin/bash tools/bin/bash
  ln -s nc.openbsd tools/usr/bin/nc
  echo 'hosts: files dns' >tools/etc/nsswitch.conf
  perl_base=$(/usr/bin/perl -e 'print((grep { m{/perl-base$} } @INC)[0])')
  cp -r --parents "$perl_base" tools
}

agnhost_layer() {
  mkdir -p agnhost/{uploads,etc}
  install "$programs/agnhost" agnhost/
  ln -s agnhost agnhost/agnhost-2
  install -m 644 "$kubernetes"/test/images/agnhost/porter/localhost.{crt,key} agnhost/
  { cat base/etc/passwd; echo user-defined-in-image:x:1000:1000::/home/user-defined-in-image:/bin/sh; } >agnhost/etc/passwd
  { cat base/etc/group; printf '%s\n' user-defined-in-image:x:1000: group-defined-in-image:x:50000:user-defined-in-image; } >agnhost/etc/group
}

# agnhost's fake-registry-server serves pause:testing from /var/registry.
add_registry_content() {
  local repository=agnhost/var/registry/pause blob digest kind
  python3 "$here/mkimage.py" pause-layout pause --layers pause --entrypoint /pause
  for blob in pause-layout/blobs/sha256/*; do
    digest=${blob##*/}
    for kind in blobs manifests; do install -D -m 644 "$blob" "$repository/$kind/sha256/${digest:0:2}/$digest/data"; done
  done
  grep -oE 'sha256:[0-9a-f]+' pause-layout/index.json >$repository/manifests/testing
}

nginx_layer() {
  add_commands nginx nginx
  mkdir -p nginx/{etc/nginx,usr/sbin,usr/share/nginx/html,var/lib/nginx,var/log/nginx,run}
  mv nginx/usr/bin/nginx nginx/usr/sbin/
  echo '<html><head><title>Welcome to nginx!</title></head><body><h1>Welcome to nginx!</h1></body></html>' \
    >nginx/usr/share/nginx/html/index.html
  cat >nginx/etc/nginx/nginx.conf <<'CONF'
user nobody nogroup;
worker_processes 1;
error_log /dev/stderr;
pid /run/nginx.pid;
events { worker_connections 256; }
http { access_log /dev/stdout; server { listen 80; location / { root /usr/share/nginx/html; index index.html; } } }
CONF
}

base_layer
image e2e-test-images/busybox:{1.36.1-1,1.37.0-2} library/busybox:latest --layers base --cmd sh

tools_layer
# The tests of block volumes need GNU's dd.
add_commands dd dd
image e2e-test-images/glibc-dns-testing:2.1.1 --layers base tools dd --cmd bash
image e2e-test-images/perl:5.26 --layers base tools --cmd perl
image e2e-test-images/ipc-utils:1.4 --layers base tools --cmd sh
image e2e-test-images/nonroot:1.5 --layers base tools --user 1234 --cmd bash

mkdir pause
gcc -Os -static -DVERSION=3.10.2 -o pause/pause "$kubernetes/build/pause/linux/pause.c"
image pause:3.10.2 --layers pause --entrypoint /pause --user 65535:65535

agnhost_layer
add_registry_content
image e2e-test-images/agnhost:{2.55,2.66.1} --layers base tools agnhost --entrypoint /agnhost --cmd pause
for demo in nautilus kitten; do
  mkdir -p $demo/etc
  install -m 644 "$kubernetes/test/images/$demo/html/"* $demo/
  # The ImageVolume tests read this file.
  echo 'NAME="Alpine Linux"' >$demo/etc/os-release
  image e2e-test-images/$demo:1.8 --layers base tools agnhost $demo --entrypoint /agnhost --cmd test-webserver
done

nginx_layer
image e2e-test-images/nginx:{1.27.0-2,1.28.0-2} --layers base nginx --cmd nginx -g 'daemon off;'

install -D -m 6755 "$programs/nonewprivs" nonewprivs/usr/local/bin/nnp
image e2e-test-images/nonewprivs:1.4 --layers base nonewprivs --cmd nnp

install -D -t regression "$programs/regression-issue-74839"
image e2e-test-images/regression-issue-74839:1.5 --layers base regression --entrypoint /regression-issue-74839

add_commands consumer stress
install "$programs/resource-consumer" consumer/consumer
install -D -t consumer/consume-cpu "$programs/consume-cpu"
image e2e-test-images/resource-consumer:1.14 --layers base consumer --entrypoint /consumer

add_commands conntrack conntrack
image build-image/distroless-iptables:v0.9.10 --layers base conntrack --cmd sh

# Installing the package would load its profiles on this machine, so it is only unpacked.
unpack_package apparmor
install -D -t apparmor/sbin "$(find apparmor-package -type f -name apparmor_parser)"
add_libraries apparmor apparmor/sbin/apparmor_parser
install -D "$programs/apparmor-loader" apparmor/usr/bin/loader
image e2e-test-images/apparmor-loader:1.4 --layers base apparmor --entrypoint /usr/bin/loader --cmd /profiles

# The Aggregator test runs these two in one pod.
install -D -t sample-apiserver "$programs/sample-apiserver"
image e2e-test-images/sample-apiserver:1.29.2 --layers base sample-apiserver --entrypoint /sample-apiserver
install -D -t etcd/usr/local/bin "$programs/etcd"
image etcd:3.7.0-0 --layers base etcd --cmd etcd

[ "${3:-}" = full ] || exit 0
for name in sig-storage/{hostpathplugin:v1.17.1,csi-node-driver-registrar:v2.17.0,csi-provisioner:v6.3.0} \
  sig-storage/{csi-attacher:v4.12.0,csi-resizer:v2.2.0,csi-snapshotter:v8.6.0,snapshot-controller:v8.6.0} \
  e2e-test-images/sample-device-plugin:{1.7,1.8.0}; do
  program=$(basename "${name%:*}")
  install -D -t "$program" "$programs/$program"
  image "$name" --layers base "$program" --entrypoint "/$program"
done
# Our hostpathplugin answers the probe itself.
image sig-storage/livenessprobe:v2.19.0 --layers pause --entrypoint /pause
install -D -m 644 -t "$layout/addons" "$kubernetes"/cluster/addons/volumesnapshots/*/*.yaml
