# shellcheck shell=bash
# Runs a suite in its own PID, mount and network namespaces, and removes what it leaves behind.

# The kernel releases a cgroup shortly after its last process has exited. Attempts are 0.1 s apart.
readonly CGROUP_REMOVAL_ATTEMPTS=100

# Runs the script again as the init process of new namespaces, which end even if this shell is killed. Returns only
# there, with a temporary directory in CLUSTER_DIR. A node's data directory must be a direct child of it.
isolate() { # ARGUMENT...
  [ $$ != 1 ] || [ -z "${CLUSTER_DIR:-}" ] || return 0
  CLUSTER_DIR=$(mktemp -d /tmp/m8s-cluster-XXXXXX)
  export CLUSTER_DIR KUBECACHEDIR=$CLUSTER_DIR/kubectl-cache
  unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
  setpriv --pdeathsig KILL unshare --pid --mount-proc --net --kill-child env --default-signal "$0" "$@" &
  echo $! >"$CLUSTER_DIR/unshare.pid"
  trap remove_cluster EXIT
  # A second signal must not interrupt the removal.
  trap 'trap "" HUP INT TERM; exit 130' HUP INT TERM
  wait $!
  exit
}

# Only cgroups and files outlive the namespaces.
remove_cluster() {
  local data_dir
  { kill -KILL %% && wait; } 2>/dev/null || true
  for data_dir in "$CLUSTER_DIR"/*/; do remove_cgroups "$data_dir"; done
  rm -rf --one-file-system "$CLUSTER_DIR"
}

remove_cgroups() { # DATA-DIR
  local id_file=$1/agent/id attempt cgroups
  local filter=(-path "*/${CLUSTER_DIR##*/}-$(basename "$1")*")
  [ ! -s "$id_file" ] || filter+=(-o -path "*/minik8s/$(<"$id_file")*")
  for ((attempt = 0; attempt < CGROUP_REMOVAL_ATTEMPTS; attempt++)); do
    mapfile -t cgroups < <(find /sys/fs/cgroup -depth -type d \( "${filter[@]}" \) 2>/dev/null)
    [ ${#cgroups[@]} -gt 0 ] || break
    rmdir "${cgroups[@]}" 2>/dev/null || sleep 0.1
  done
}
