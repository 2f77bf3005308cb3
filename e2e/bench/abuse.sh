#!/bin/bash
# What becomes of a server's memory, and of somebody who works, while others abuse it: watches, headers that never end, answers that
# nobody reads, bodies that are bombs, bad tokens, handshakes that go no further, a flood. Ends with 1 if an answer was wrong or lost.
# The kind `turns` compares the neighbour's p99 with and without floods by wrk (CONNECTIONS, default 4, 32 and 256): a second of
# each in turns, FOR times, since the disk's own delays come and go. The bar is twice.
# usage: abuse.sh MINIK8S [KIND...]     (FOR: seconds of each, default 8)
set -euo pipefail
usage="usage: abuse.sh MINIK8S [KIND...]"
bin=$(readlink -f "${1:?$usage}"); shift; all=${*:-bodies tokens hellos headers unread flood turns watches}; lasts=${FOR:-8}
. "$(dirname "$0")/lib.sh"
client=$(readlink -f "$(dirname "$0")/abuse.py"); export KUBECONFIG=$dir/data/kubeconfig.yaml TOKENS=$dir/tokens
abuse() { in_ns "$@" python3 "$client" "$kind" "$lasts"; }
work() { in_ns python3 "$client" work "$((lasts / 2))"; }
p99() { sort -n "$1" | awk '{v[NR]=$1} END{print v[int(NR * .99)]}'; }
turns() { # CONNECTIONS
  local i flood
  for ((i = 0; i < lasts; i++)); do
    TIMES=$dir/alone-$1 in_ns python3 "$client" work 1 || failed=1
    $enter chrt --idle 0 wrk -t1 -c"$1" -d60 -H "authorization: Bearer $(head -1 "$TOKENS")" \
      https://127.0.0.1:6443/api/v1/namespaces/default/configmaps >>"$dir/wrk-$1" & flood=$!
    soon has_connections "$1"
    TIMES=$dir/beside-$1 in_ns python3 "$client" work 1 || failed=1
    kill -INT $flood; wait $flood
  done
  awk -v c="$1" -v alone="$(p99 "$dir/alone-$1")" -v beside="$(p99 "$dir/beside-$1")" '/^Requests.sec/ {rate += $2; n++}
    END {printf "  %d connections, %d lists a second: p99 %.2f ms, alone %.2f ms: %.2f times\n", c, rate / n, beside, alone, beside / alone}' "$dir/wrk-$1"
}
has_connections() { [ "$(in_ns ss -Hti state established dport :6443 | grep -c 'data_segs_in:[0-9]\{2,\}')" -ge "$1" ]; }

host_up
server_up
k create clusterrolebinding abuse --clusterrole=cluster-admin --group=system:serviceaccounts >/dev/null
for i in 0 1 2 3 4 5 6 7 8 9; do
  k create serviceaccount "user-$i" >/dev/null
  echo {} | k create --raw "/api/v1/namespaces/default/serviceaccounts/user-$i/token" -f - | grep -o '"token":"[^"]*' | cut -d'"' -f4
done >"$TOKENS"
printf -- '---\napiVersion: v1\nkind: ConfigMap\nmetadata: {name: some-%s}\ndata: {a: b}\n' $(seq 100) | k create -f - >/dev/null

failed=0
echo "nobody else: $(rss_mb $server) MB"; work || failed=1
for kind in $all; do
  if [ "$kind" = turns ]; then
    echo turns:; for connections in ${CONNECTIONS:-4 32 256}; do turns "$connections"; done
    continue
  fi
  # The abusers have what the server and the one who works leave of the processors, as if they were on machines of their own.
  abuse chrt --idle 0 & pid=$!
  sleep 1; work || failed=1
  echo "$kind: $(rss_mb $server) MB"
  wait $pid || failed=1
done
k get configmaps --no-headers | grep -c some- | grep -qx 100 || { echo "objects are lost"; failed=1; }
exit $failed
