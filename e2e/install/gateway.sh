# shellcheck shell=bash
# The network of the virtual machines: a namespace of the calling script's own, in which 10.0.2.2 on tap0 serves a mirror
# of Docker Hub on port 5000 and the release files on port 8000.

if [ -z "${IN_TEST_NAMESPACE:-}" ]; then
  IN_TEST_NAMESPACE=1 exec unshare --net --pid --mount-proc --kill-child "$0" "$@"
fi
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
export no_proxy='*' NO_PROXY='*'

start_gateway() { # DIST NGINX-IMAGE
  ip link set lo up
  ip tuntap add tap0 mode tap
  ip addr add 10.0.2.2/24 dev tap0
  ip link set tap0 up
  busybox httpd -f -p 8000 -h "$1" &
  echo "{version: 0.1, http: {addr: ':5000'}, storage: {filesystem: {rootdirectory: $dir/registry}}}" >"$dir/registry.yaml"
  docker-registry serve "$dir/registry.yaml" >/dev/null 2>&1 &
  curl --silent --retry 30 --retry-delay 1 --retry-connrefused --output /dev/null http://127.0.0.1:5000/v2/
  skopeo --insecure-policy copy --quiet --dest-tls-verify=false "$2" docker://127.0.0.1:5000/library/nginx:latest
  echo 'mirrors: {docker.io: {endpoint: ["http://10.0.2.2:5000"]}}' >"$dir/registries.yaml"
}
