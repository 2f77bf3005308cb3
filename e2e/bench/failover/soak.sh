#!/bin/bash
# Checks that no healthy node is avoided while the CPUs are saturated, packets are lost, and three servers and an agent
# are restarted and killed. Then cuts a node's link, to show that an avoidance would have been counted.
#   DURATION      seconds; default: 3600
#   LOSS_PERCENT  of the frames in each direction, including ARP; default: 2
#   BUSY_LOOPS    default: two for each core
#   BUSY_NICE     moves the loops to an autogroup with this nice value, for a machine that has other work. By default
#                 they share the nodes' scheduling group and priority.
#   SEED          of the restarts; default: 1
# usage: soak.sh MINIK8S LOG-DIR
set -euo pipefail
binary=$(realpath "${1:?usage: soak.sh MINIK8S LOG-DIR}") logs=${2:?usage: soak.sh MINIK8S LOG-DIR}
here=$(dirname "$(realpath "$0")")
: "${DURATION:=3600}" "${LOSS_PERCENT:=2}" "${BUSY_LOOPS:=$((2 * $(nproc)))}" "${SEED:=1}"
for name in DURATION LOSS_PERCENT BUSY_LOOPS SEED; do
  [[ ${!name} =~ ^(0|[1-9][0-9]*)$ ]] || { echo "$name must be a whole number without a unit" >&2 && exit 2; }
done
# shellcheck source=cluster.sh
. "$here/cluster.sh"
isolate "$@"

readonly NODES=4 SIGNALS=(TERM KILL)
readonly RESTART_INTERVAL_SECONDS=20
# Twice the time after which a silent node is avoided.
readonly MAX_DOWNTIME_SECONDS=5
# Unlike the metric, the log survives a restart.
readonly AVOIDANCE='avoiding a node that does not respond'

fail() { echo "FAILED: $1; see the logs in $logs" >&2 && exit 1; }
avoidances() { cat "$logs"/node-*.log | grep --count "$AVOIDANCE" || true; }
frames() { nft --json list counter bridge faults "$1" | jq '.nftables[].counter.packets // empty'; } # COUNTER
percent() { awk "BEGIN { printf \"%.2f%%\", 100 * $1 / $2 }"; }                                      # PART TOTAL
# Prints the idle and the total time of all CPUs.
cpu_ticks() { awk '$1 == "cpu" { print $5 + $6, $2 + $3 + $4 + $5 + $6 + $7 + $8 + $9 }' /proc/stat; }

start_busy_loops() {
  local loop='while :; do :; done'
  for _ in $(seq "$BUSY_LOOPS"); do
    if [ -n "${BUSY_NICE:-}" ]; then
      setsid nice -n "$BUSY_NICE" sh -c "echo $BUSY_NICE >/proc/self/autogroup; $loop" &
    else
      sh -c "$loop" &
    fi
  done
}

# Not every kernel has netem.
start_packet_loss() {
  nft -f - <<NFT
table bridge faults {
  counter total {}
  counter lost {}
  counter probes {}
  chain received {
    counter name total
    icmp type echo-request counter name probes
    numgen random mod 100 < $LOSS_PERCENT counter name lost drop
  }
}
NFT
}

restart() { # HOST...
  local host signal=${SIGNALS[RANDOM % 2]} downtime=$((RANDOM % (MAX_DOWNTIME_SECONDS + 1)))
  for host; do stop_daemon "$signal" "$host"; done
  sleep $downtime
  for host; do start_daemon "$host"; done
  restarts=$((restarts + $#))
  echo "$(date -u +%T) SIG$signal to node $*, down for $downtime s; avoidances so far: $(avoidances)"
  sleep $RESTART_INTERVAL_SECONDS
  for host; do expect_probing "$host"; done
}

soak() {
  local round end=$((SECONDS + DURATION))
  RANDOM=$SEED
  for ((round = 0; SECONDS < end; round++)); do
    case $((round % 10)) in
    0 | 3 | 6) restart $NODES ;;
    1) restart 1 2 3 ;;
    *) restart $((RANDOM % SERVERS + 1)) ;;
    esac
  done
}

start_cluster $NODES
deploy_web $NODES Ignore
for host in $(seq $NODES); do expect_probing "$host"; done
start_busy_loops
start_packet_loss
python3 "$here/client.py" --rate 2 --timeout 10 --port $NODE_PORT $SUBNET.{1..4} >"$logs/requests" &

restarts=0 started=$SECONDS
read -r idle_before ticks_before < <(cpu_ticks)
soak
read -r idle ticks < <(cpu_ticks)
false_avoidances=$(avoidances) total=$(frames total) lost=$(frames lost) probes=$(frames probes)
cat <<REPORT
duration: $((SECONDS - started)) s, with $restarts restarts
idle CPU: $(percent $((idle - idle_before)) $((ticks - ticks_before)))
busy loops: $BUSY_LOOPS at nice ${BUSY_NICE:-0}
lost frames: $lost of $total ($(percent "$lost" "$total"))
probes: $probes
failed requests: $(awk '$2 != "ok" { failed++ } END { print failed + 0, "of", NR }' "$logs/requests")
replaced pods: $(awk '$2 == "ok" && !seen[$3]++ { pods++ } END { print pods - '$NODES' }' "$logs/requests")
avoidances of healthy nodes: $false_avoidances
REPORT
((false_avoidances == 0)) || fail 'a healthy node was avoided'
((lost * 200 >= total * LOSS_PERCENT)) || fail 'less than half of the intended packet loss happened'
# Each node probes each other one every second, except while it restarts.
((probes * 2 >= DURATION * NODES * (NODES - 1))) || fail 'the nodes sent less than half of the expected probes'

ip link set port-$NODES down
for host in $(seq $SERVERS); do
  expect "node-$host avoids the node whose link is cut" grep "$AVOIDANCE.*node-$NODES" "$logs/node-$host.log"
done
echo PASSED
