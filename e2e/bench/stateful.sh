#!/bin/bash
# Debian's PostgreSQL, etcd and nginx (stateful.yaml) on a server and three nodes, while what happens to clusters happens to this one.
# Prints a line for each check, and ends with 1 if any fails. KEEP=DIRECTORY keeps the logs. Takes about three minutes.
# Needs postgresql-15, etcd-server and etcd-client, too.
# usage: stateful.sh MINIK8S
set -euo pipefail; shopt -s inherit_errexit
bin=$(readlink -f "${1:?usage: stateful.sh MINIK8S}"); here=$(dirname "$0")
node=stateful; patience=90; failed=0
. "$here/lib.sh"
trap 'set +e; { kill ${checking:-}; [ -z "${KEEP:-}" ] || cp "$dir"/*.log "$KEEP"; for i in 1 2 3; do (power_off $i); done; tear_down; } 2>/dev/null' EXIT
k() { $enter timeout $patience kubectl --kubeconfig "$dir/data/kubeconfig.yaml" "$@"; }

# A check runs in a shell of its own, which ends at the first command that fails. What it prints is its figures.
check() { # WHAT COMMAND...
  local since=$SECONDS verdict=ok
  (set -E; trap 'echo "line $LINENO: $BASH_COMMAND"' ERR; "${@:2}") >"$dir/said" 2>&1 & checking=$!
  wait $checking || { verdict=FAIL; failed=1; }
  checking=
  printf '%-4s %3d s  %s: %s\n' $verdict $((SECONDS - since)) "$1" "$(paste -sd' ' "$dir/said")"
  [ $verdict = ok ] || { echo "after: $1"; k get pods -o wide; k get events; } >>"$dir/failures.log" 2>&1 || true
}

# The nodes, by their numbers. The server's host is the switch between them.
on() { echo "nsenter --net=/var/run/netns/$ns-$1"; }
power_on() {
  add_netns $ns-$1 10.78.0.1$1 port$1
  registry_up $(on $1)
}
agent_on() {
  $(on $1) "$bin" agent --join https://10.78.0.1:6443 --token "$(<"$dir/data/token")" --data-dir "$dir/node-$1" --run-dir "$dir/run-$1" \
    --node-name $node-$1 --node-ip 10.78.0.1$1 --registries "$dir/registries.yaml" >>"$dir/agent-$1.log" 2>&1 &
  echo $! >"$dir/agent-$1.pid"; disown
}
cgroups() { find /sys/fs/cgroup -depth -type d -path "*/minik8s/$node-$1-*" 2>/dev/null || true; }
processes() { ip netns pids $ns-$1; cgroups $1 | sed 's|$|/cgroup.procs|' | xargs -r cat | sort -u; }
# All are stopped first, so that none sees another end.
is_dead() { local pids; pids=$(processes $1); [ -z "$pids" ] || { kill -STOP $pids; kill -KILL $pids; false; }; }
power_off() {
  ip -n $ns link del port$1
  soon is_dead $1
  awk -v d="^$dir/(run|node)-$1(/|$)" '$2 ~ d {print $2}' /proc/mounts | sort -r | xargs -r -n1 umount -l
  cgroups $1 | xargs -r rmdir
  ip netns del $ns-$1; rm -rf "$dir/run-$1"
}
kill_9() { kill -KILL "$1"; soon test ! -e "/proc/$1/exe"; }

of() { k get "$1" -o "jsonpath={$2}"; } # OBJECT FIELD
is() { [ "$(of "$1" "$2")" = "$3" ]; }
differs() { local now; now=$(of "$1" "$2") && [ "$now" != "$3" ]; }
db_node() { of pod/db-0 .spec.nodeName | sed "s/$node-//"; }
all_ready() { soon is sts/db .status.readyReplicas 1; soon is sts/etcd .status.readyReplicas 3; soon is ds/collector .status.numberReady 3; }

keys() { grep -xE '[0-9a-f-]{36}' | sort; }
acknowledged() { k logs "$1-writer" | keys; } # db or etcd
has_more() { [ "$(acknowledged $1 | wc -l)" -gt "$2" ]; }
goes_on() { soon has_more $1 $(($(acknowledged $1 | wc -l) + 5)); }
in_db() { k exec db-0 -- psql -h /tmp -U postgres -At -c 'select key from written'; }
in_etcd() { k exec etcd-writer -- etcdctl get 0 --from-key --keys-only; }
holds() { # FILE of the keys that were acknowledged, COMMAND... that prints those which are there
  local lost
  "${@:2}" | keys >"$dir/there"; lost=$(comm -23 "$1" "$dir/there" | wc -l)
  echo "$(wc -l <"$1") writes, $lost lost"; [ -s "$1" ] && [ "$lost" = 0 ] || exit 1
}
nothing_lost() { goes_on $1; acknowledged $1 >"$dir/acknowledged"; holds "$dir/acknowledged" in_$1; }

start() {
  k create -f "$here/stateful.yaml" >/dev/null
  all_ready; soon has_more db 0; soon has_more etcd 0; echo "both databases are written to"
}

pod_deleted() { k delete pod db-0 >/dev/null; nothing_lost db; }

agent_killed() {
  local i container
  i=$(db_node); container=$(of pod/db-0 '.status.containerStatuses[0].containerID')
  kill_9 "$(<"$dir/agent-$i.pid")"; goes_on db
  agent_on $i; soon k exec db-0 -- true
  nothing_lost db; is pod/db-0 '.status.containerStatuses[0].containerID' "$container"; echo "in the same container"
}

node_rebooted() {
  local i restarts
  i=$(db_node); restarts=$(of pod/db-0 '.status.containerStatuses[0].restartCount')
  power_off $i; power_on $i; agent_on $i
  soon differs pod/db-0 '.status.containerStatuses[0].restartCount' "$restarts"
  nothing_lost db; k logs db-0 | grep 'automatic recovery in progress' >/dev/null; echo "after crash recovery"; all_ready
}

databases() { ps -ww -C postgres -o pidns=,cgroup= | awk -v ours="/minik8s/$node-" 'index($0, ours) && !seen[$1]++ {n++} END {print n + 0}' || true; }
# The snapshot is older than the database's pod, as most are: the node has to go back to the pod before, on the same volume. Whether
# two databases at once lose rows there is chance, so they are counted, too.
server_restored() {
  local uid counter most
  uid=$(of pod/db-0 .metadata.uid)
  in_ns "$bin" snapshot save --data-dir "$dir/data" "$dir/snapshot" >/dev/null 2>&1
  k delete pod db-0 >/dev/null; goes_on db
  while [ -e "$dir/snapshot" ]; do databases; sleep 0.1; done >"$dir/databases" & counter=$!
  kill_9 "$server"; cp "$dir/data/server-token" "$dir/kept-token"; rm -r "$dir/data"
  in_ns "$bin" snapshot restore --data-dir "$dir/data" --token-file "$dir/kept-token" "$dir/snapshot" >/dev/null 2>&1; server_up
  is pod/db-0 .metadata.uid "$uid"; soon k exec db-0 -- pg_isready -h /tmp
  all_ready; goes_on db; rm "$dir/snapshot"; wait $counter
  most=$(sort -n "$dir/databases" | tail -n 1); echo "$most at once on the volume,"
  nothing_lost db; [ "$most" = 1 ] || exit 1
}

dumped() {
  acknowledged db >"$dir/before"
  k patch cronjob dump -p '{"spec": {"suspend": false}}' >/dev/null; soon differs cronjob/dump .status.lastSuccessfulTime ''
  k patch cronjob dump -p '{"spec": {"suspend": true}}' >/dev/null
  holds "$dir/before" k logs "$(k get pods -l app=dump --field-selector=status.phase=Succeeded -o name | sed -n 1p)"
}

# Runs COMMAND, and sees by a watch that two of etcd's members were ready, and not being deleted, at all times.
with_quorum() {
  local fewest
  all_ready
  $enter kubectl --kubeconfig "$dir/data/kubeconfig.yaml" get pods -l app=etcd --watch >"$dir/members.log" 2>&1 \
    -o 'jsonpath={.metadata.name} {.status.conditions[?(@.type=="Ready")].status}{.metadata.deletionTimestamp}{"\n"}' & local watch=$!
  soon grep etcd-2 "$dir/members.log"
  "$@"; all_ready; kill $watch
  fewest=$(awk '{ready[$1] = $2 == "True"; n = 0; for (pod in ready) n += ready[pod]} NR >= 3 {print n}' "$dir/members.log" | sort -n | sed -n 1p)
  echo "at least $fewest of 3 ready,"; [ "$fewest" = 2 ]
  nothing_lost etcd
}

update() {
  k set env sts/etcd VERSION=2 >/dev/null; k rollout status sts/etcd >/dev/null
  is sts/etcd .status.updatedReplicas 3
}
updated() {
  local since pause
  goes_on etcd; since=$(acknowledged etcd | wc -l)
  with_quorum update
  pause=$(k logs etcd-writer --timestamps | grep -E '^[^ ]+ [0-9a-f-]{36}$' | tail -n "+$since" | cut -d' ' -f1 | date -f - +%s.%N |
    awk 'NR > 1 && $1 - last > most {most = $1 - last} {last = $1} END {printf "%d", most * 1000}')
  echo "(longest pause $pause ms)"; [ "$pause" -lt 10000 ] # An election, and a few of the writer's timeouts.
}

# A member's volume keeps it on its node. So the second node can be drained only when the first is back.
drain() {
  k drain $node-1 --ignore-daemonsets >"$dir/drain-1.log" 2>&1
  k drain $node-2 --ignore-daemonsets >"$dir/drain-2.log" 2>&1 & local second=$!
  soon grep "would violate the pod's disruption budget" "$dir/drain-2.log"; goes_on etcd
  k uncordon $node-1 >/dev/null; wait $second; k uncordon $node-2 >/dev/null
  echo "the second drain had to wait,"
}

scaled_up() {
  soon is deployment/web .status.replicas 1
  k run load --image=nginx --restart=Never -- curl -so /dev/null --rate 200/s -H 'Connection: close' 'http://web/[1-30000]' >/dev/null
  soon is deployment/web .status.readyReplicas 3; echo "from 1 to 3 pods by 200 requests a second"
}
scaled_down() { k delete pod load --now >/dev/null; soon is deployment/web .status.replicas 1; echo "to 1 pod"; }

running() { k get pods --field-selector=status.phase=Running --no-headers -o custom-columns=:.metadata.name,:.metadata.uid,:.spec.nodeName; }
has_figures() { [ "$(k top "$1" --no-headers | grep -cE ' [0-9]+m .* [0-9]+Mi')" = "$2" ]; }
top() {
  local pods
  pods=$(running | wc -l); soon has_figures nodes 3; soon has_figures pods "$pods"
  k top pod db-0 --no-headers | awk -v pods="$pods" '{print "3 nodes, " pods " pods; db-0 takes", $2, "and", $3; exit !($2 + 0 && $3 + 0)}'
}

# The form of names and lines is the kubelet's, which collectors take apart.
has_collected() { # COLLECTOR POD UID
  k logs "$1" | grep -E "^$2_default_[a-z]+-[0-9a-f]{64}\.log /var/log/pods/default_$2_$3/[a-z]+/[0-9]+\.log [0-9T:.Z+-]+ std(out|err) F "
}
collected() {
  local pod uid at logs=0
  running >"$dir/running"
  while read -r pod uid at; do
    soon has_collected "$(awk -v at="$at" '/^collector/ && $3 == at {print $1}' "$dir/running")" "$pod" "$uid"; logs=$((logs + 1))
  done <"$dir/running"
  echo "those of all $logs pods, by /var/log/containers and /var/log/pods"
}

"$here/../images.sh" "$dir/images" postgres etcd
host_up
for i in 1 2 3; do power_on $i; done
for image in nginx postgres etcd; do enter=$(on 1) push $image; done
server_up; disown -a
for i in 1 2 3; do agent_on $i; done
for i in 1 2 3; do soon k wait --for=condition=Ready node/$node-$i; done

check "start" start
[ $failed = 0 ] || exit 1
check "postgres, its pod deleted" pod_deleted
check "postgres, its agent killed" agent_killed
check "postgres, its node rebooted" node_rebooted
check "postgres, dumped by a CronJob" dumped
check "etcd, rolling update" updated
check "nginx, scaled up" scaled_up
check "nginx, scaled down" scaled_down
check "kubectl top" top
check "logs, read by a DaemonSet" collected
check "etcd, two nodes drained" with_quorum drain
check "postgres, its node drained" nothing_lost db
check "postgres, the server restored" server_restored
load_average; echo "$SECONDS s in all"
exit $failed
