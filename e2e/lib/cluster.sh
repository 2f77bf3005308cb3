# shellcheck shell=bash
# A registry, a server and agents on the hosts of hosts.sh. The caller sets `binary` and `logs` to absolute paths.

: "${binary:?}" "${logs:?}"
# shellcheck source=hosts.sh
. "$(dirname "${BASH_SOURCE[0]}")/hosts.sh"
# shellcheck source=registry.sh
. "$(dirname "${BASH_SOURCE[0]}")/registry.sh"

readonly REGISTRY=${ADDRESS[registry]}:5000
# On each host: the process ID of minik8s, and its exit status once it has stopped.
readonly PID_FILE=/run/minik8s.pid STATUS_FILE=/run/minik8s.status

# Creates the network and a mirror of every registry, with the images of the layouts, or else busybox and nginx.
prepare_cluster() { # [LAYOUT...]
  local host layout
  export KUBECONFIG=$CLUSTER_DIR/server/kubeconfig.yaml
  mkdir -p "$logs"
  for host in "${!ADDRESS[@]}"; do rm -f "$logs/$host.log"; done
  touch "$CLUSTER_DIR"/{server,agent}.flags
  create_network
  boot registry
  serve_registry "$CLUSTER_DIR" "$logs/registry.log" on registry
  mirror_config '*' >"$CLUSTER_DIR/registries.yaml"
  for layout; do push_layout "$layout" on registry; done
  [ $# != 0 ] || push_default_images "$CLUSTER_DIR/images" on registry
}

# Flags for every start are in $CLUSTER_DIR/server.flags and agent.flags, one per line.
start_minik8s() { # HOST [FLAG...]
  local arguments flags
  if [ "$1" = server ]; then
    arguments=(server --advertise-address "${ADDRESS[server]}")
    mapfile -t flags <"$CLUSTER_DIR/server.flags"
  else
    arguments=(agent --join "https://${ADDRESS[server]}:6443" --token-file "$CLUSTER_DIR/server/token")
    mapfile -t flags <"$CLUSTER_DIR/agent.flags"
  fi
  MINIK8S_REGISTRIES=$CLUSTER_DIR/registries.yaml start "$1" sh -c "\"\$@\"; echo \$? >$STATUS_FILE" sh \
    sh -c "echo \$\$ >$PID_FILE; exec \"\$@\"" sh "$binary" "${arguments[@]}" "${flags[@]}" "${@:2}"
  if [ "$1" = server ]; then
    expect 'the server is ready' kubectl --server "https://${ADDRESS[server]}:6443" get --raw /readyz
  else
    expect "the agent of $1 listens" prints LISTEN on "$1" ss --listening --tcp 'sport = 10250'
  fi
}

# Containers keep running.
stop_minik8s() { # HOST
  local pid
  pid=$(on "$1" cat $PID_FILE)
  on "$1" kill "$pid"
  expect "minik8s stops on $1" on "$1" test ! -e "/proc/$pid"
}

restart_minik8s() { # HOST [FLAG...]
  stop_minik8s "$1"
  start_minik8s "$@"
}

power_on() { # HOST [FLAG...]
  boot "$1"
  start_minik8s "$@"
}

reboot_host() { # HOST
  power_off "$1"
  power_on "$1"
}
