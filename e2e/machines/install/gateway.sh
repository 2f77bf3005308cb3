# shellcheck shell=bash
# The network of the virtual machines: a namespace of the calling script's own, in which 10.0.2.2 on tap0 serves a mirror
# of Docker Hub on port 5000 and the release files on port 8000.

# shellcheck source=../../lib/isolate.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../lib/isolate.sh"
# shellcheck source=../../lib/registry.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../lib/registry.sh"

isolate "$@"
dir=$CLUSTER_DIR
readonly REGISTRY=10.0.2.2:5000

serve_release() { # DIST
  ip link set lo up
  ip tuntap add tap0 mode tap
  ip addr add 10.0.2.2/24 dev tap0
  ip link set tap0 up
  busybox httpd -f -p 8000 -h "$1" &
}

start_gateway() { # DIST NGINX-IMAGE
  serve_release "$1"
  serve_registry "$dir" "$dir/registry.log"
  push_image "$2" library/nginx:latest
  mirror_config docker.io >"$dir/registries.yaml"
}
