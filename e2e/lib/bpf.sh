# shellcheck shell=bash
# Keeps pods that load BPF programs from changing the machine, whose kernel the hosts share. It applies to the nodes of
# hosts.sh if $CLUSTER_DIR/loads-bpf is not empty.

loads_bpf() { # HOST
  [[ $1 = node-* && -s $CLUSTER_DIR/loads-bpf ]]
}

# Prints a host's directory in the cgroup v2 hierarchy. remove_cgroups finds it by this name.
host_cgroup() { # HOST
  echo "$(cgroup2_mount)/${CLUSTER_DIR##*/}-$1"
}

cgroup2_mount() { findmnt --types cgroup2 --first-only --noheadings --output TARGET; }

# Runs a command in a new cgroup namespace, so that what a host attaches to its root cgroup affects only that host.
# Processes are in a child, because a cgroup with processes cannot delegate controllers.
exec_in_host_cgroup() { # HOST COMMAND...
  local cgroup
  cgroup=$(host_cgroup "$1")
  mkdir -p "$cgroup/init" && echo 0 >"$cgroup/cgroup.procs" || exit
  exec unshare --cgroup sh -c "echo 0 >$cgroup/init/cgroup.procs && exec \"\$@\"" sh "${@:2}"
}

mount_for_bpf() { # HOST
  on "$1" bash -es "$(cgroup2_mount)" <<'SH'
umount --lazy "$1"
mount -t cgroup2 cgroup2 "$1"
mount -t bpf bpf /sys/fs/bpf
# Only net.* is the host's own. A hostPath volume of a read-only mount may be writable, but not the mounts below it.
for path in /proc/sys/*/*; do
  [[ $path = /proc/sys/net/* ]] || mount --bind --read-only "$path" "$path"
done
SH
}
