# Shared by the benchmarks: a host of their own in a network namespace, a cluster on it, and its end.
# Needs root, kubectl, nft, perl, curl, docker-registry, skopeo, busybox and nginx; the original's node also Debian's containerd, runc
# and containernetworking-plugins. Everything goes when the script ends.

# shellcheck source=../lib/network.sh
. "$(dirname "${BASH_SOURCE[0]}")/../lib/network.sh"
# shellcheck source=../lib/registry.sh
. "$(dirname "${BASH_SOURCE[0]}")/../lib/registry.sh"

node=${node:-bench} # A script that sets another name before it reads this file can run beside the others.
export ORACLE=${ORACLE:-$(realpath -m "$(dirname "${BASH_SOURCE[0]}")/../../target/e2e/reference")} # as in ../reference/cluster.sh
ns=m8s-$node; dir=$(mktemp -d /tmp/m8s-bench-XXXXXX)
SWITCH_NETNS=$ns; REGISTRY=127.0.0.1:5000

enter="nsenter --net=/var/run/netns/$ns" # a plain prefix: behind a function, $! would be a shell of its own
in_ns() { $enter "$@"; }
registries=()
# Lines of the load generator with a word before each that says whose they are: for each test the medians of its figures over all runs.
medians() {
  awk '$3 ~ /^n=/ { key=$1 " " $2 " " $3 " " $4; if (!(key in seen)) { seen[key]=1; order[++keys]=key }
         runs[key]++
         for (i=5; i<=NF; i++) { if (split($i, part, "=") == 2) { name=part[1]; value=part[2] } else { name="rate"; value=$i; if (value !~ /\/s$/) continue }
           if (!((key, name) in have)) { have[key, name]=1; names[key]=names[key] " " name }
           unit=value; sub(/^[0-9.]+/, "", unit); units[name]=unit; value+=0; values[key, name, runs[key]]=value } }
       END { for (k=1; k<=keys; k++) { key=order[k]; line=key " runs=" runs[key]; n=split(names[key], all, " ")
           for (j=1; j<=n; j++) { name=all[j]; m=runs[key]; for (i=1; i<=m; i++) v[i]=values[key, name, i]
             for (a=2; a<=m; a++) { x=v[a]; for (b=a-1; b>0 && v[b]>x; b--) v[b+1]=v[b]; v[b+1]=x }
             line=line " " name "=" v[int((m+1)/2)] units[name] }
           print line } }'
}
median() { sort -n | awk '{v[NR]=$1} END{print v[int((NR+1)/2)]}'; }
since_ms() { echo $((($(date +%s%N) - $1) / 1000000)); }
k() { in_ns kubectl --kubeconfig "$dir/data/kubeconfig.yaml" "$@"; }
in_time() { [ $SECONDS -lt $(($1 + ${patience:-60})) ] || { echo "still fails after ${patience:-60} s: $2" >&2; exit 1; }; } # SINCE WHAT
soon() { # COMMAND...
  local since=$SECONDS
  until "$@" >/dev/null 2>&1; do in_time $since "$*"; sleep 0.2; done
}
load_average() { echo "load average: $(cut -d' ' -f1 /proc/loadavg) on $(nproc) cores"; }

host_up() {
  ip netns add $ns; ip -n $ns link set lo up
  ip -n $ns link add switch type bridge; ip -n $ns addr add 10.78.0.1/24 dev switch
  ip -n $ns link set switch up; ip -n $ns route add default via 10.78.0.254
}

# A registry at 127.0.0.1:5000 of the host (or of the one entered with the words given), with busybox:latest and pause:latest.
registry_up() {
  local enter=${*:-$enter}
  [ -d "$dir/images" ] || "$(dirname "${BASH_SOURCE[0]}")/../images.sh" "$dir/images"
  serve_registry "$dir" "$dir/registry.log" $enter; registries+=($!)
  push busybox; push pause pause
  mirror_config docker.io >"$dir/registries.yaml"
}
push() { # an image of images.sh, [its name in the registry]
  push_image "oci:$dir/images/oci:$1" "${2:-library/$1}:latest" $enter
}

# A server alone, once its API answers: sets server to its pid.
server_up() {
  local since=$SECONDS
  $enter "$bin" server --data-dir "$dir/data" --advertise-address 10.78.0.1 >"$dir/server.log" 2>&1 & server=$!
  until [ "$(in_ns curl -sk --max-time 1 https://127.0.0.1:6443/readyz 2>/dev/null)" = ok ]; do in_time $since readyz; done
}

# Starts the host's agent, and does not wait for it: sets agent to its pid.
agent_up() {
  $enter "$bin" agent --join https://127.0.0.1:6443 --token "$(<"$dir/data/token")" --data-dir "$dir/node" --run-dir "$dir/run" \
    --node-name $node --node-ip 10.78.0.1 --registries "$dir/registries.yaml" >>"$dir/agent.log" 2>&1 & agent=$!
}

# Server and agent as two processes, so that each can be measured: sets server and agent to their pids.
cluster_up() {
  server_up; agent_up
  until k get nodes 2>/dev/null | grep -q ' Ready'; do :; done
}

# pod_up NAME: a pod on the host's node that only sleeps. Prints the prefix by which this machine's programs run in its network.
pod_up() {
  local seconds=$((1000000 + SRANDOM % 1000000000)) # by which its process is found
  k run "$1" --image=busybox:latest --overrides "{\"spec\": {\"nodeName\": \"$node\"}}" -- sleep $seconds >/dev/null
  k wait --for=condition=Ready "pod/$1" --timeout=60s >/dev/null
  echo "nsenter --net=/proc/$(pgrep -xf "sleep $seconds")/ns/net"
}

rss_mb() { awk '/^VmRSS/{printf "%.1f", $2/1024}' "/proc/$1/status"; }
private_mb() { awk '/^Private_/{s+=$2} END{printf "%.2f", s/1024}' "/proc/$1/smaps_rollup"; }
cpu_ticks() { awk '{print $14+$15}' "/proc/$1/stat"; }
shims() { pgrep -f "shim.*$dir/run" || true; }

registries_down() {
  [ ${#registries[@]} = 0 ] || { kill -KILL "${registries[@]}"; wait "${registries[@]}"; } 2>/dev/null || true
  registries=()
}
node_cgroups() { find /sys/fs/cgroup -depth -type d -path "*/minik8s/$node*" 2>/dev/null; }

# Ends the host as a power failure does: its processes, mounts, cgroups and network go, and its files stay.
host_down() {
  local - attempt
  set +e
  [ -z "${agent:-}" ] || kill -KILL "$agent" 2>/dev/null
  [ -z "${server:-}" ] || kill -KILL "$server" 2>/dev/null
  agent= server=
  registries_down
  # Shims first, so that they record no exit of a container.
  for p in $(ip netns pids $ns 2>/dev/null) $(shims); do kill -KILL "$p" 2>/dev/null; done
  # The kernel releases a cgroup shortly after its last process has exited.
  for ((attempt = 0; attempt < 100; attempt++)); do
    node_cgroups | sed 's,$,/cgroup.procs,' | xargs -r cat | sort -u | xargs -r kill -KILL
    node_cgroups | xargs -r rmdir && break
    sleep 0.1
  done 2>/dev/null
  awk -v d="$dir/" 'index($2, d) == 1 {print $2}' /proc/mounts | sort -r | xargs -r umount -l
  ip netns del $ns 2>/dev/null || true
}

tear_down() {
  set +e
  host_down
  rm -rf "$dir"
}
trap tear_down EXIT
