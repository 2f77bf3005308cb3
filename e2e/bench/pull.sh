#!/bin/bash
# Measures pulling and unpacking an image of 20 gzip layers into an empty store, beside Debian's containerd. Prints a
# Markdown table, and each run's figures on stderr.
#
# usage: pull.sh MINIK8S
#
# SIZE_MB  the image's unpacked size (default 500)
# RUNS     the number of runs, of which the table has the medians (default 3)
#
# containerd gets the CRI call that the kubelet makes. The agent pulls only for pods, so its figures also include
# running one that exits at once. CPU and memory are those of a newly started agent or containerd; the registry, the
# API server and the clients are not counted. If containerd finds unpigz, its CPU is counted but its memory is not.
# minik8s syncs unpacked layers before it uses them and containerd does not, so the table also gives the wall time
# with a final sync. The registry serves plain HTTP on loopback.
set -euo pipefail
bin=$(realpath -e "${1:?usage: pull.sh MINIK8S}")
size_mb=${SIZE_MB:-500} runs=${RUNS:-3}

readonly IMAGE=127.0.0.1:5000/large:latest
readonly PULL_TIMEOUT_SECONDS=300
# In the order in which `measure` prints them.
readonly FIGURES=("wall time (ms)" "wall time with a final sync (ms)" "CPU (ms)" "peak resident memory (MiB)"
  "resident memory before the pull (MiB)")

[[ $size_mb =~ ^[1-9][0-9]*$ && $runs =~ ^[1-9][0-9]*$ ]] || { echo "SIZE_MB and RUNS must be positive integers" >&2; exit 2; }
command -v containerd >/dev/null || { echo "containerd is not installed" >&2; exit 2; }

node=pull-$$
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"

# Includes the children that have exited.
cpu_ms() { awk -v hz="$(getconf CLK_TCK)" '{print int(($14 + $15 + $16 + $17) * 1000 / hz)}' "/proc/$1/stat"; }
peak_mb() { awk '/^VmHWM/{printf "%.1f", $2 / 1024}' "/proc/$1/status"; }
stop() { kill "$1"; wait "$1" || true; }

measure() { # NAME PID COMMAND...
  local idle cpu start wall
  sync -f "$dir"
  idle=$(rss_mb "$2") cpu=$(cpu_ms "$2") start=$(date +%s%N)
  "${@:3}"
  wall=$(since_ms "$start")
  sync -f "$dir"
  echo "$1 $wall $(since_ms "$start") $(($(cpu_ms "$2") - cpu)) $(peak_mb "$2") $idle" | tee -a "$dir/results" >&2
}

run_pod() {
  k run pull --image=$IMAGE --restart=Never \
    --overrides "{\"spec\": {\"nodeName\": \"$node\", \"hostNetwork\": true}}" >/dev/null
  k wait --for=jsonpath='{.status.phase}'=Succeeded pod/pull --timeout=${PULL_TIMEOUT_SECONDS}s >/dev/null ||
    { k describe pod pull >&2; exit 1; }
}

measure_minik8s() { # RUN
  server_up
  agent_up
  soon k wait --for=condition=Ready "node/$node"
  soon k get serviceaccount default
  measure minik8s "$agent" run_pod
  k delete pod pull >/dev/null
  stop "$agent"
  stop "$server"
  agent='' server=''
  # Stores are kept until the end, because ext4 creates files slowly after many have been deleted.
  mv "$dir/node" "$dir/node-$1"
  rm -rf "$dir/data"
}

# Calls CRI's ImageService. The gRPC message is {image: {image: IMAGE}}, whose lengths each fit in one byte.
call_cri() { # METHOD
  perl -e 'print pack "x N/a", pack "C C/a", 10, pack "C C/a", 10, shift' $IMAGE |
    curl -sS --max-time $PULL_TIMEOUT_SECONDS --http2-prior-knowledge --unix-socket "$dir/containerd.sock" \
      -H 'content-type: application/grpc' -H 'te: trailers' --data-binary @- -o /dev/null -D "$dir/cri.headers" \
      "http://localhost/runtime.v1.ImageService/$1" || return
  grep -q '^grpc-status: 0' "$dir/cri.headers" || { cat "$dir/cri.headers" >&2; return 1; }
}

measure_containerd() { # RUN
  local pid home=$dir/containerd-$1
  cat >"$dir/containerd.toml" <<TOML
version = 2
root = "$home/root"
state = "$home/state"
[grpc]
  address = "$dir/containerd.sock"
[plugins."io.containerd.internal.v1.opt"]
  path = "$home/opt"
[plugins."io.containerd.grpc.v1.cri".cni]
  conf_dir = "$home/cni"
TOML
  $enter containerd -c "$dir/containerd.toml" >"$dir/containerd.log" 2>&1 & pid=$!
  soon call_cri ImageStatus
  measure containerd "$pid" call_cri PullImage
  stop "$pid"
}

median_of() { awk -v name="$1" -v figure="$2" '$1 == name {print $(figure + 2)}' "$dir/results" | median; } # NAME INDEX

host_up
registry_up "$enter"
summary=$(python3 "$(dirname "$0")/pull_image.py" "$dir/large" "$size_mb")
push_image "oci:$dir/large" "${IMAGE#*/}" in_ns
for ((run = 1; run <= runs; run++)); do
  echo "run $run of $runs; $(load_average)" >&2
  measure_minik8s "$run"
  measure_containerd "$run"
done

printf '### Image pull: %s (median of %s)\n\n' "$summary" "$runs"
echo "| figure | minik8s | containerd $(containerd --version | cut -d' ' -f3) | containerd / minik8s |"
echo "|---|---:|---:|---:|"
for i in "${!FIGURES[@]}"; do
  awk -v figure="${FIGURES[i]}" -v ours="$(median_of minik8s "$i")" -v theirs="$(median_of containerd "$i")" \
    'BEGIN {printf "| %s | %s | %s | %.2f |\n", figure, ours, theirs, theirs / ours}'
done
