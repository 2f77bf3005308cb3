#!/bin/bash
# What kubectl prints of our cluster and of another, or of what was written down: command by command. Differences are printed,
# each under its command, and are the exit code. No cluster needs machines, and one beside a file has to be new.
#
# usage: kubectl.sh OUR-KUBECONFIG THEIR-KUBECONFIG [FILE of commands]
#        kubectl.sh OUR-KUBECONFIG DIRECTORY    compares with what was written down there, for each version of kubectl
#        REWRITE=1 kubectl.sh KUBECONFIG DIRECTORY    writes it down
#
# KUBECTL may name several, of other versions; the newest first when they are written down, as only what differs is kept of the
# others.
set -u
export LC_ALL=C # The recorded output is sorted bytewise.
ours=$(realpath "$1") theirs=$(realpath "$2") here=$(realpath "$(dirname "$0")") dir=$(mktemp -d /tmp/m8s-kubectl-XXXXXX)
commands=$(realpath "${3:-$here/kubectl.txt}")
trap 'rm -rf "$dir"' EXIT
cp -r "$here/kubectl" "$dir/files"

# Without what no two clusters have in common: times, identities, chosen names, addresses and ports, and the widths of columns.
# Whose fields are is shown by old versions alone.
mask() {
  perl -0777 -pe 's/^( *)managedFields:\n(\1(- |  ).*\n)+//mg; s/^( *)"managedFields": \[\n.*?^\1\],?\n//msg; s/\e\[[\d;]*m//g;
    # A known difference: the condition in which the built-in load balancer records its grant.
    s/^ *conditions:\n *- lastTransitionTime: .*\n *message: .*\n *reason: Granted\n *status: "True"\n *type: minik8s\.io\/PortsGranted\n//mg' | perl -pe '
    s/\d{4}-\d\d-\d\dT[\d:.]+Z/TIME/g; s/([A-Z][a-z]{2}, \d\d [A-Z][a-z]{2} \d{4}|\d{4}-\d\d-\d\d) [\d:]+ \+0000( UTC)?/TIME/g;
    s/[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}/UID/g;
    # Generated names come before ages, because a suffix such as 2456s looks like one.
    s/\b([0-9a-f]{8,10}|[bcdf-hj-np-tv-xz2-9]{8,10})-[a-z0-9]{5}\b/HASH-ID/g; s/(?<=-)[bcdf-hj-np-tv-xz2-9]{5}\b/ID/g;
    s/((resourceVersion|Resource Version)"?: *)"?\d+"?/$1N/g; s/\b\d+(m|s|ms|h|d)(\d+(s|m|h))?\b( ago)?/AGE/g; s/<unknown>|<invalid>/AGE/g;
    s/\b10\.\d+\.\d+\.\d+\b/ADDRESS/g; s/\b3[0-2]\d{3}\b/PORT/g; s/eyJ[\w.-]+/TOKEN/g; s/127\.0\.0\.1:\d+/SERVER/g;
    s/[ \t]+/ /g; s/ $//; s/-{3,}/---/g; s/(pod-template-hash[=:]) ?"?[a-z0-9]+"?/$1H/g;
    s/kubectl[\w.]*-edit-\w+\.yaml/FILE/g; s/^[EW]\d{4} [\d:.]+ +\d+ \S+\] //;
  '
}

# What a cluster has to say to a line, in a file.
ask() { # KUBECONFIG FILE
  # What it has learned of one cluster is no good for another. It lives too short to clear up its memory.
  (cd "$dir/files" && HOME=$2.home GOGC=off KUBECONFIG=$1 k=$dir/kubectl timeout 60 bash -c '
    k() { "$k" "$@"; }
    soon() { until said=$(eval "$1" 2>/dev/null) && [ "$said" ]; do sleep 0.05; done; echo "$said"; }
    '"$line" >"$2.raw" 2>&1 </dev/null; echo "exit $?" >>"$2.raw")
  mask <"$2.raw" >"$2"
}

# What was written down for a line. A file has the command, a line of four dashes, which no output has, and the output.
recall() { # FILE...
  LINE=$line perl -0777 -ne '
    my ($said) = /^\Q$ENV{LINE}\E\n----\n(.*?)(?=^[^\n]*\n----\n|\z)/ms;
    if (defined $said) { print $said; exit }' "$@"
}

differ=0
for kubectl in ${KUBECTL:-kubectl}; do
  ln -sf "$(command -v "$kubectl")" "$dir/kubectl" # It tells the server by what name it was called.
  n=0
  version=$("$kubectl" version --client -o json | sed -n 's/.*"minor": "\([0-9]*\).*/\1/p')
  written=$theirs/1.$version.txt
  if [ -d "$theirs" ]; then
    [ "${REWRITE:-}" ] && : >"$written"
    [ -e "$written" ] || { echo "$kubectl: no output is recorded for version 1.$version; record it with REWRITE=1" >&2; exit 1; }
    newest=$(ls "$theirs"/* | sort -V | tail -1)
  fi
  while IFS= read -r line; do
    case $line in '' | '#'*) continue ;; esac
    n=$((n + 1))
    if [ -d "$theirs" ]; then
      ask "$ours" "$dir/ours"
      recall "$written" "$newest" >"$dir/theirs"
      if [ "${REWRITE:-}" ]; then
        cmp -s "$dir/ours" "$dir/theirs" || { echo "$line"; echo ----; cat "$dir/ours"; } >>"$written"
        continue
      fi
    else
      ask "$ours" "$dir/ours" &
      ask "$theirs" "$dir/theirs" &
      wait
    fi
    diff "$dir/ours" "$dir/theirs" >"$dir/diff" || { differ=$((differ + 1)); echo "== $line"; head -n "${LINES_MAX:-30}" "$dir/diff"; }
  done <"$commands"
  echo "$kubectl: $n commands, $differ differ so far"
done
exit $((differ > 0))
