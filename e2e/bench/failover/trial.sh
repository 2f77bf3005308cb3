#!/bin/bash
# One measurement of ../failover.sh, on a new cluster. Prints the seconds from the fault until the last failed request
# began, for the node port, ingress, load balancer address and headless Service; then until the new pod responded.
# usage: trial.sh MINIK8S LOG-DIR FAULT leader|follower on|off
set -euo pipefail
binary=$(realpath "$1") logs=$2 fault=$3 role=$4 detector=$5
here=$(dirname "$(realpath "$0")")
# shellcheck source=cluster.sh
. "$here/cluster.sh"
isolate "$@"

readonly ROUTES=(node-port ingress load-balancer headless)
readonly CLUSTER_DNS=10.96.0.10
# Requests must succeed for this long at the end, or the outage does not count as over.
readonly QUIET_SECONDS=2

choose_victim() {
  local leader host
  # shellcheck disable=SC2016 # a jq variable
  leader=$(cluster_status '.leader as $id | .members[] | select(.id == $id) | .name | ltrimstr("node-")')
  if [ "$role" = leader ]; then victim=$leader; else victim=$((leader % SERVERS + 1)); fi
  survivors=()
  for host in $(seq $SERVERS); do [ "$host" = "$victim" ] || survivors+=("$host"); done
}

# Finds a load balancer address that the victim announces, so that both the address and the endpoint must fail over.
add_load_balancer() {
  local mac
  mac=$(on "$victim" ip -json link show eth0 | jq --raw-output '.[0].address')
  for load_balancer in "$SUBNET".{129..190}; do
    kubectl expose service web --name "web-${load_balancer##*.}" --type LoadBalancer --load-balancer-ip "$load_balancer"
    expect "$load_balancer responds" curl --fail --max-time 1 "http://$load_balancer"
    [[ $(ip neighbour show "$load_balancer") != *$mac* ]] || return 0
  done
  echo "FAILED: node-$victim announces no load balancer address" >&2
  exit 1
}

start_clients() {
  local client=(python3 "$here/client.py") addresses=("${survivors[@]/#/$SUBNET.}")
  "${client[@]}" --port $NODE_PORT "${addresses[@]}" >"$logs/node-port.requests" &
  "${client[@]}" "${addresses[@]}" >"$logs/ingress.requests" &
  "${client[@]}" "$load_balancer" >"$logs/load-balancer.requests" &
  # Only this script's mount namespace sees the file.
  echo "nameserver $CLUSTER_DNS" >"$CLUSTER_DIR/resolv.conf"
  [ ! -L /etc/resolv.conf ] || [[ $(realpath -m /etc/resolv.conf) != /run/* ]] ||
    install -D /dev/null "$(realpath -m /etc/resolv.conf)"
  mount --bind "$CLUSTER_DIR/resolv.conf" /etc/resolv.conf
  on "${survivors[0]}" "${client[@]}" headless.default.svc.cluster.local. >"$logs/headless.requests" &
}

reaches_all_pods() { # ROUTE
  tail -n 50 "$logs/$1.requests" |
    awk '$2 != "ok" { failed = 1; print } !seen[$3]++ { pods++ } END { exit failed || pods != 3 }'
}

inject_fault() {
  case $fault in
  cut-link) ip link set "port-$victim" down ;;
  cannot-send) nft add rule bridge faults received iifname "port-$victim" drop ;;
  cannot-receive) nft add rule bridge faults sent oifname "port-$victim" drop ;;
  power-loss)
    # The link goes first, because a machine without power closes no connections.
    ip link set "port-$victim" down
    stop_daemon KILL "$victim"
    ip netns pids "host-$victim" | xargs --no-run-if-empty kill -KILL
    ;;
  *) echo "unknown fault: $fault" >&2 && exit 2 ;;
  esac
}

outage_seconds() { # ROUTE
  awk -v fault="$fault_time" -v quiet=$QUIET_SECONDS '
    { time = $1 - fault; if (time > end) end = time }
    $2 != "ok" && time > last { last = time }
    END { if (end - last < quiet) print "inf"; else printf "%.1f\n", last }' "$logs/$1.requests"
}

replacement_seconds() {
  awk -v fault="$fault_time" -v old="$old_pods" '
    $2 == "ok" && !index(old, $3) { printf "%.1f\n", $1 - fault; found = 1; exit }
    END { exit !found }' "$logs/node-port.requests"
}

prepare() {
  local host route
  [ "$detector" = on ] || node_flags=(--disable-failure-detector)
  start_cluster $SERVERS
  deploy_web $SERVERS Honor
  old_pods=$(field '.items[*].metadata.name' pods)
  kubectl create ingress web --rule='bench.test/*=web:80'
  kubectl expose deployment web --name headless --port 80 --cluster-ip None
  choose_victim
  add_load_balancer
  start_clients
  for route in "${ROUTES[@]}"; do expect "the $route reaches all pods" reaches_all_pods "$route"; done
  for host in $(seq $SERVERS); do [ "$detector" = off ] || expect_probing "$host"; done
  # The worst moment for a fault is just after a Lease renewal.
  read -r -t "$TIMEOUT_SECONDS" \
    < <(kubectl get -n kube-node-lease "lease/node-$victim" --watch-only -o name 2>/dev/null)
}

prepare >/dev/null
fault_time=$EPOCHREALTIME
inject_fault
echo "$fault_time node-$victim" >"$logs/fault"
expect 'a new pod responds' replacement_seconds >/dev/null
sleep $QUIET_SECONDS
for route in "${ROUTES[@]}"; do printf '%s ' "$(outage_seconds "$route")"; done
replacement_seconds
