#!/bin/bash
# Whether all that kubectl streams arrives whole, and leaves nothing behind: exec, attach, run, cp, logs and port-forward, by every kubectl
# and in both of its framings. One line for each check with what differed, then a table. Ends with 1 if anything did.
# usage: streams.sh MINIK8S     (KUBECTLS: the programs, by default kubectl and kubectl.1.20 from the PATH; CHECKS: which, default all;
#                               MB: how much passes, default 100; LIMIT: seconds for each check, default 90)
set -euo pipefail
bin=$(readlink -f "${1:?usage: streams.sh MINIK8S}")
kubectls=$(which ${KUBECTLS:-kubectl kubectl.1.20}) || { echo "not all of ${KUBECTLS:-kubectl kubectl.1.20} are on the PATH: run 'make scenarios SCENARIOS=streams'" >&2; exit 2; }
all="terminal bytes code gone attach run cp logs follow forward half reset"; checks=${CHECKS:-$all}
. "$(dirname "$0")/lib.sh"
export dir k="" MB=${MB:-100}

# Each check runs in a shell of its own, with kubectl as $k. What it says is what differed.
is() { [ "$2" = "$3" ] || { echo "$1: '$2', not '$3'"; exit 1; }; }
sum() { sha256sum | cut -d' ' -f1; }
until_true() { local end=$((SECONDS + 15)); until "$@"; do [ $SECONDS -lt $end ] || { echo "in vain: $*"; exit 1; }; read -r -t 0.1 <> <(:) || true; done; }
leaves() { { kill -KILL "$1"; wait "$1"; } 2>/dev/null || true; }
in_pod() { $k exec main -- pidof "$1" >/dev/null 2>&1; }
not_in_pod() { ! in_pod "$1"; }
speaks() { [ -n "$($k logs "$1" --tail=1 2>/dev/null)" ]; }

terminal() { # types into a shell, interrupts a program, and leaves
  python3 - $k exec -it main -- sh <<'P'
import os, pty, struct, sys, termios, fcntl
pid, fd = pty.fork()
if not pid: fcntl.ioctl(0, termios.TIOCSWINSZ, struct.pack("HHHH", 33, 77, 0, 0)); os.execvp(sys.argv[1], sys.argv[1:])
for awaited, typed in (b"# ", b"until stty size | grep 77; do :; done\r"), (b"33 77\r\n", b"tty; sleep 1234\r"), (b"/dev/pts/", b"\3"), (b"# ", b"exit 7\r"):
    seen = b""
    while awaited not in seen:
        try: seen += os.read(fd, 4096)
        except OSError: sys.exit(f"ended before {awaited}: {seen}")
    os.write(fd, typed)
try:
    while os.read(fd, 4096): pass
except OSError: pass
code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
if code != 7: sys.exit(f"exit code {code}, not 7")
P
}
bytes() { is "there and back" "$($k exec -i main -- cat <"$dir/bytes" | sum)" "$(sum <"$dir/bytes")"; }
code() {
  local said code=0
  said=$($k exec main -- sh -c 'echo out; echo err >&2; exit 3' 2>"$dir/err") || code=$?
  is "exit code" $code 3; is output "$said" out; is errors "$(head -1 "$dir/err")" err
  is "unread input" "$($k exec -i main -- head -c 5 <"$dir/bytes" 2>/dev/null | sum)" "$(head -c 5 "$dir/bytes" | sum)"
}
gone() { # who writes, who reads, and who has a terminal end with their client
  local client
  $k exec main -- yes >/dev/null & client=$!; until_true in_pod yes; leaves $client; until_true not_in_pod yes
  $k exec -i main -- tee /dev/null <> <(:) >/dev/null & client=$!; until_true in_pod tee; leaves $client; until_true not_in_pod tee
  script -qec "exec $k exec -it main -- sleep 1234" /dev/null <> <(:) >/dev/null & client=$!; until_true in_pod sleep; leaves $client; until_true not_in_pod sleep
}
attach() {
  local said word pod=talker-$$
  $k run $pod --image=busybox --restart=Never --stdin --leave-stdin-open --attach=false -- \
    sh -c 'while read -r line; do echo "heard $line"; [ "$line" != end ] || exit 0; done' >/dev/null
  $k wait --for=condition=Ready pod/$pod --timeout=30s >/dev/null
  for word in one end; do
    coproc talk { exec $k attach -i $pod 2>/dev/null; }
    echo $word >&"${talk[1]}"; read -r -t 10 said <&"${talk[0]}" || true; is attached "$said" "heard $word"
    if [ $word = end ]; then wait "$talk_PID"; else leaves "$talk_PID"; fi
  done
  $k delete pod $pod --now >/dev/null 2>&1
}
run() { is "run -i" "$(echo through | $k run passer --image=busybox --restart=Never -i --rm --quiet -- cat 2>/dev/null)" through; }
cp() {
  $k cp "$dir/parts/00" main:/tmp/file; $k cp main:/tmp/file "$dir/back" >/dev/null; cmp "$dir/parts/00" "$dir/back"
  $k cp "$dir/parts" main:/tmp/parts; $k cp main:/tmp/parts "$dir/backs" >/dev/null; diff -r "$dir/parts" "$dir/backs"
  $k exec main -- rm -r /tmp/file /tmp/parts; rm -r "$dir/back" "$dir/backs"
}
logs() {
  local pod=counter-$$
  $k run $pod --image=busybox --restart=Never -- sh -c 'seq 100000; sleep 2; seq 10' >/dev/null
  until_true speaks $pod; is "followed to the end" "$($k logs -f $pod | sum)" "$({ seq 100000; seq 10; } | sum)"
  $k delete pod $pod --now >/dev/null 2>&1
}
follow() { local said; coproc talk { exec $k logs -f main; }; read -r -t 10 said <&"${talk[0]}"; is followed "$said" ready; leaves "$talk_PID"; }

# The pod's ports: 9001 echoes, 9002 answers with a checksum when it has heard all.
meets() { exec 3<>/dev/tcp/127.0.0.1/9001; echo >&3; read -r -t 10 <&3; }
passes() { cat "$1" >&3 & is "echo of ${1##*/}" "$(head -c "$(stat -c %s "$1")" <&3 | sum)" "$(sum <"$1")"; }
forwarding() { # what is done meanwhile
  : >"$dir/forward"; $k port-forward main 9001 9002 >>"$dir/forward" 2>&1 & local client=$!
  until_true grep -q 'from 127.0.0.1:9002' "$dir/forward"
  "$@"; meets; passes "$dir/parts/00"
  leaves $client; rm "$dir/forward"
}
ten() { # who comes while the pod's server has not met the one before may be refused by it
  local part pids=()
  for part in "$dir"/parts/*; do meets; (passes "$part") & pids+=($!); done
  for part in "${pids[@]}"; do wait "$part"; done
}
halves() { is "answer to a half-closed connection" "$(busybox nc 127.0.0.1 9002 <"$dir/bytes" | cut -d' ' -f1)" "$(sum <"$dir/bytes")"; }
# To close a connection from which not all has been read resets it.
cuts() { local i; for i in 1 2 3; do exec 4<>/dev/tcp/127.0.0.1/"$1"; seq 5000 >&4; is "begin of an answer" "$(head -c 2 <&4 | wc -c)" 2; exec 4>&-; done; }
forward() { forwarding ten; }
half() { forwarding halves; }
reset() { forwarding cuts 9001; }

# Files and threads of the cluster's process, processes in pods, and dead ones that nobody has buried.
traces() {
  local pods; pods=$(find /sys/fs/cgroup -path "*/minik8s/$node*" -name cgroup.procs -exec cat {} + 2>/dev/null | sort -u)
  echo "$(ls /proc/$server/fd | wc -l) $(ls /proc/$server/task | wc -l) $(wc -w <<<"$pods")" \
    "$(ps -eo stat=,ppid= | awk -v of=" $server $(shims | paste -sd' ') $(paste -sd' ' <<<"$pods") " '/^Z/ && index(of, " " $2 " ")' | wc -l)"
}
# Waits until there is no more than at the start, but for a few files and threads that come and go; else says what stays.
left() {
  local end=$((SECONDS + 15)) now; stays=
  while now=$(traces); ! awk -v a="$before" -v b="$now" 'BEGIN {split(a, x); split(b, y); exit y[1]>x[1]+4 || y[2]>x[2]+2 || y[3]>x[3] || y[4]>x[4]}'; do
    [ $SECONDS -lt $end ] || { stays=" left behind: files, threads, processes, dead: $now; before: $before"; before=$now; return; }
    read -r -t 0.5 <> <(:) || true
  done
}

host_up; registry_up
MINIK8S_IMAGE_CACHE_DIR=$dir/cache $enter "$bin" dev --data-dir "$dir/data" --run-dir "$dir/run" --node-name $node --node-ip 10.78.0.1 --registries "$dir/registries.yaml" >"$dir/dev.log" 2>&1 & server=$!
until k get nodes 2>/dev/null | grep -q ' Ready'; do :; done
head -c "${MB}M" /dev/urandom >"$dir/bytes"; mkdir "$dir/parts"; split -dn 10 "$dir/bytes" "$dir/parts/"
until k get serviceaccount default >/dev/null 2>&1; do :; done
k run main --image=busybox -- sh -c 'nc -ll -p 9001 -e cat & nc -ll -p 9002 -e sha256sum & echo ready; wait' >/dev/null
k wait --for=condition=Ready pod/main --timeout=60s >/dev/null
read -r -t 15 <> <(:) || true # threads that only the start needed
export -f is sum until_true leaves in_pod not_in_pod speaks meets passes forwarding ten halves cuts $all
before=$(traces); failed=0
for kubectl in $kubectls; do
  version=$("$kubectl" version --client -o json | grep -o '"v1[^"]*' | tr -d '"')
  framings=spdy; ! grep -q KUBECTL_REMOTE_COMMAND_WEBSOCKETS "$kubectl" || framings="websocket spdy"
  for framing in $framings; do
    websockets=true; [ $framing = websocket ] || websockets=false
    export KUBECTL_REMOTE_COMMAND_WEBSOCKETS=$websockets KUBECTL_PORT_FORWARD_WEBSOCKETS=$websockets
    k="nice -n 5 $enter $kubectl --kubeconfig $dir/data/kubeconfig.yaml"; row="$version $framing"
    for check in $checks; do
      t=$(date +%s%N); code=0
      said=$(timeout -k 5 "${LIMIT:-90}" $enter bash -ec "set -o pipefail; trap 'kill \$(jobs -p) 2>/dev/null || true' EXIT; $check" 2>&1) || code=$?
      took=$(since_ms "$t"); left; said+=$stays
      said+=$(grep -s ^E "$dir/forward" || true); rm -f "$dir/forward"
      if [ $code = 0 ] && [ -z "$said" ]; then row+=" $took"; said=ok; else row+=" BAD"; failed=1; fi
      echo "$version $framing $check: ${took} ms, ${said:-code $code}" | tr '\n' ' ' | cut -c1-600
    done
    echo "$row" >>"$dir/table"
  done
done
kill "$server"; wait "$server" || true; server=
{ echo "kubectl framing $checks"; cat "$dir/table"; } | column -t
exit $failed
