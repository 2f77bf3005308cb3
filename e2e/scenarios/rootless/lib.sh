# shellcheck shell=bash
# A host for rootless clusters, with the ordinary users alice and bob. Its default route leads to a second host, which
# is a name server and a registry, and no further. A script calls `isolate "$@"`, which needs root, and is then on
# the first host. The machine's users, devices and network stay as they are.

e2e=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")
# shellcheck source=../../lib/assert.sh
. "$e2e/lib/assert.sh"
# shellcheck source=../../lib/isolate.sh
. "$e2e/lib/isolate.sh"
# shellcheck source=../../lib/registry.sh
. "$e2e/lib/registry.sh"

readonly HOST_IP=10.77.0.1 ROUTER=10.77.0.254 REGISTRY=registry.test:5000
declare -rA USER_ID=([alice]=61001 [bob]=61002) FIRST_SUBORDINATE_ID=([alice]=1000000 [bob]=2000000)
# As many as useradd gives to a user.
readonly SUBORDINATE_IDS=65536

# Runs a command in the user's home, with the environment of a login.
as() { # USER [VARIABLE=VALUE...] COMMAND...
  local id=${USER_ID[$1]} home=$CLUSTER_DIR/$1
  setpriv --reuid "$id" --regid "$id" --init-groups env --ignore-environment --default-signal --chdir "$home" \
    HOME="$home" USER="$1" LOGNAME="$1" XDG_RUNTIME_DIR="/run/user/$id" PATH="$CLUSTER_DIR/bin:/usr/bin:/bin" "${@:2}"
}

on_router() { # COMMAND...
  nsenter --net=/run/netns/router "$@"
}

# Copies a program to the users' PATH, because they may be unable to read the checkout.
add_program() { # NAME [FILE]
  install -D "${2:-$(type -P "$1")}" "$CLUSTER_DIR/bin/$1"
}

set_up_host() { # MINIK8S
  local user
  : "${logs:=$CLUSTER_DIR}"
  umask 022
  chmod 755 "$CLUSTER_DIR"
  mkdir -p "$logs"
  add_program minik8s "$1"
  add_program kubectl
  mount_private_directories
  for user in "${!USER_ID[@]}"; do add_user "$user"; done
  add_router
}

# Serves an OCI layout from mkimage.py, or else busybox and nginx from images.sh. With
# `--registries "$CLUSTER_DIR/registries.yaml"`, it is a cluster's mirror of docker.io and registry.k8s.io.
start_registry() { # [IMAGES]
  serve_registry "$CLUSTER_DIR" "$logs/registry.log" on_router
  mirror_config registry.k8s.io docker.io >"$CLUSTER_DIR/registries.yaml"
  if [ $# = 1 ]; then push_layout "$1"; else push_default_images "$CLUSTER_DIR/images"; fi
}

# For a script that also starts clusters as root.
mount_private_var() {
  local directory
  for directory in /var/{lib,log,cache}; do
    mkdir -p "$CLUSTER_DIR$directory"
    mount --bind "$CLUSTER_DIR$directory" "$directory"
  done
}

mount_private_directories() {
  local layers=$CLUSTER_DIR/overlays/etc
  mkdir -p "$layers"/{upper,work}
  mount -t overlay -o "lowerdir=/etc,upperdir=$layers/upper,workdir=$layers/work" overlay /etc
  rm -rf /etc/{subuid,subgid,resolv.conf,minik8s}
  mount -t tmpfs -o mode=755,nosuid,nodev tmpfs /run
  # The mode that udev gives to the device.
  mount -t tmpfs -o mode=755 tmpfs /dev/net
  mknod --mode 666 /dev/net/tun c 10 200
  # As under systemd. unshare has already cut the propagation to the machine's mounts.
  mount --make-rshared /
}

add_user() { # NAME
  local id=${USER_ID[$1]}
  sed -i "/^$1:/d" /etc/passwd /etc/group
  echo "$1:x:$id:$id::$CLUSTER_DIR/$1:/bin/bash" >>/etc/passwd
  echo "$1:x:$id:" >>/etc/group
  echo "$1:${FIRST_SUBORDINATE_ID[$1]}:$SUBORDINATE_IDS" | tee -a /etc/subuid >>/etc/subgid
  install -d -m 700 -o "$id" -g "$id" "$CLUSTER_DIR/$1" "/run/user/$id"
}

add_router() {
  ip netns add router
  ip -batch - <<IP
link set lo up
link add eth0 up type veth peer name eth0 netns router
addr add $HOST_IP/24 dev eth0
route add default via $ROUTER
IP
  ip -n router -batch - <<IP
link set lo up
link set eth0 up
addr add $ROUTER/24 dev eth0
IP
  echo '127.0.0.1 localhost' >/etc/hosts
  echo "nameserver $ROUTER" >/etc/resolv.conf
  on_router dnsmasq --conf-file=/dev/null --pid-file --no-resolv --no-hosts --local=/#/ \
    --host-record="${REGISTRY%:*},$ROUTER"
}
