# shellcheck shell=bash
# Hosts on one link, without a route to any other network. Each has its own processes, mounts and system directories.
# Their state is in files, so that any subshell can power them off and on.

# shellcheck source=assert.sh
. "$(dirname "${BASH_SOURCE[0]}")/assert.sh"
# shellcheck source=bpf.sh
. "$(dirname "${BASH_SOURCE[0]}")/bpf.sh"
# shellcheck source=isolate.sh
. "$(dirname "${BASH_SOURCE[0]}")/isolate.sh"
# shellcheck source=network.sh
. "$(dirname "${BASH_SOURCE[0]}")/network.sh"

readonly ROUTER=10.77.0.254
declare -rA ADDRESS=(
  [server]=10.77.0.1 [external]=10.77.0.8 [registry]=10.77.0.9
  [node-1]=10.77.0.11 [node-2]=10.77.0.12 [node-3]=10.77.0.13
)

create_network() { create_switch $ROUTER; }

on() { # HOST COMMAND...
  local enter=(nsenter --target "$(<"$CLUSTER_DIR/hosts/$1/pid")" --net --mount --pid --uts --ipc)
  if loads_bpf "$1"; then
    (echo 0 >"$(host_cgroup "$1")/init/cgroup.procs" && exec "${enter[@]}" --cgroup "${@:2}")
  else
    "${enter[@]}" "${@:2}"
  fi
}

# Runs a command in the background until its host is powered off.
start() { # HOST COMMAND...
  on "$1" setsid --fork env --default-signal "${@:2}" </dev/null >>"${logs:?}/$1.log" 2>&1
}

boot() { # HOST
  local pid launch=(exec)
  if loads_bpf "$1"; then launch=(exec_in_host_cgroup "$1"); fi
  # The init process reports its ID outside the host, and then reaps orphans.
  read -r pid < <("${launch[@]}" setsid --fork unshare --net --mount --pid --uts --ipc --fork bash -c \
    'cd -P /proc/self && pwd | cut -d / -f 3; cd /; while :; do sleep infinity; done' </dev/null 2>/dev/null)
  mkdir -p "$CLUSTER_DIR/hosts/$1"
  echo "$pid" >"$CLUSTER_DIR/hosts/$1/pid"
  mount_file_systems "$1"
  on "$1" hostname "$1"
  connect_netns "/proc/$pid/ns/net" "${ADDRESS[$1]}" "$1"
}

# Only files survive, including writes that were not synced. The link goes first, so that peers see no connection close.
power_off() { # HOST
  local pid
  pid=$(<"$CLUSTER_DIR/hosts/$1/pid")
  ip link delete "$1"
  kill -KILL "$pid"
  expect "$1 is powered off" test ! -e "/proc/$pid"
  remove_cgroups "$CLUSTER_DIR/$1"
}

mount_file_systems() { # HOST
  local disk=$CLUSTER_DIR/hosts/$1 overlays=(/etc /opt) path
  on "$1" mount -t proc proc /proc
  if loads_bpf "$1"; then
    mount_for_bpf "$1"
    # A hostPath volume creates /lib/modules if it is missing.
    overlays+=(/usr/lib)
  fi
  for path in "${overlays[@]}"; do
    mkdir -p "$disk$path"/{upper,work}
    on "$1" mount -t overlay -o "lowerdir=$path,upperdir=$disk$path/upper,workdir=$disk$path/work" overlay "$path"
  done
  # These hide any installation on this machine.
  for path in /var/lib /var/log /etc/cni /opt/cni /etc/minik8s /etc/rancher; do
    mkdir -p "$disk$path"
    on "$1" mount --mkdir --bind "$disk$path" $path
  done
  mkdir -p "$CLUSTER_DIR/$1"
  on "$1" mount --mkdir --bind "$CLUSTER_DIR/$1" /var/lib/minik8s
  on "$1" mount -t tmpfs -o mode=755 tmpfs /run
  echo "nameserver ${ADDRESS[external]}" >"$disk/resolv.conf"
  on "$1" cp --remove-destination "$disk/resolv.conf" /etc/resolv.conf
  cat /proc/sys/kernel/random/uuid >"$disk/boot_id"
  on "$1" mount --bind "$disk/boot_id" /proc/sys/kernel/random/boot_id
  # As under systemd. unshare has already cut the propagation to the machine's mounts.
  on "$1" mount --make-rshared /
}
