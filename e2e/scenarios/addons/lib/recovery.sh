# shellcheck shell=bash
# Restarts and reboots a cluster with add-ons, which must recover without help.

# Controllers exit when they lose their lease, and a container's restart backoff grows to 300 seconds.
readonly RECOVERY_TIMEOUT_SECONDS=480

check_recovery() {
  local host booted
  local -x TIMEOUT_SECONDS=$RECOVERY_TIMEOUT_SECONDS
  verify_cluster 'the installation'

  restart_minik8s server
  restart_minik8s node-1
  verify_cluster 'the restarts'

  for host in server "${NODES[@]}"; do power_off "$host"; done
  booted=$(date --utc +%FT%TZ)
  for host in server "${NODES[@]}"; do power_on "$host"; done
  verify_cluster 'the reboot' "$booted"
}

verify_cluster() { # EVENT [TIME]
  local host start=$SECONDS
  expect "all pods are ready after $1" prints '^$' unready_pods "${2:-}"
  for_each_addon addon_verify
  {
    echo "after $1: verified in $((SECONDS - start)) s, with $(kubectl get pods -A -o name | wc -l) pods" \
      "and $(kubectl get crds -o name | wc -l) CustomResourceDefinitions"
    for host in server "${NODES[@]}"; do echo "  $host:$(memory "$host")"; done
  } | tee -a "${logs:?}/memory.txt"
}

# A status from before a reboot still says Ready, so a pod counts only if its containers have started since TIME.
unready_pods() { # TIME
  kubectl get pods -A -o json | jq -r --arg time "$1" '.items[]
    | select(.status.phase | IN("Succeeded", "Failed") | not)
    | select(.status.containerStatuses // [{}] | all(.ready and .state.running.startedAt >= $time) | not)
    | "\(.metadata.namespace)/\(.metadata.name)"'
}

memory() { # HOST
  on "$1" cat "/proc/$(on "$1" cat "$PID_FILE")/status" |
    awk '/^(VmHWM|VmRSS|RssAnon):/ { printf " %s %.0f MiB", $1, $2 / 1024 }'
}
