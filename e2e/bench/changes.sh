# Shared by flip.sh and services.sh: how long CHANGES changes of one endpoint (default 100) take to the kernel.
# A change's time runs from the moment its request has left to the moment the kernel tells of new rules (`nft monitor`); both sides are
# stamped the same way.

changes=${CHANGES:-100}
stamp='$|=1; printf "%.6f %s", time, $_'
ticks() { local sum=0 p; for p in "$@"; do sum=$((sum + $(cpu_ticks "$p"))); done; echo $sum; }
admin_pem() { for part in certificate key; do k config view --raw -o "jsonpath={.users[0].user.client-$part-data}" | base64 -d; done >"$dir/admin.pem"; }

# flips ENTER RATE PIDS...: one connection, with the certificate in admin.pem, changes the first endpoint of svc-00000, RATE times an hour.
flips() {
  local enter=$1 rate=$2 before i monitor; shift 2
  for ((i = 1; i <= changes; i++)); do
    [ "$i" = 1 ] || echo next
    printf 'url = https://127.0.0.1:6443/apis/discovery.k8s.io/v1/namespaces/load/endpointslices/svc-00000\nrequest = PATCH\nverbose\ninsecure\nsilent\ncert = %s\nheader = "content-type: application/json-patch+json"\noutput = /dev/null\n' "$dir/admin.pem"
    printf 'data = "[{\\"op\\":\\"replace\\",\\"path\\":\\"/endpoints/0/addresses/0\\",\\"value\\":\\"10.244.%d.%d\\"}]"\n' $((210 + i % 20)) $((2 + i))
  done >"$dir/flips"
  $enter nft monitor 2>/dev/null > >(perl -MTime::HiRes=time -ne "$stamp" >"$dir/kernel") & monitor=$!
  soon grep -q '^[0-9]* (nft) S' "/proc/$monitor/stat" # nft reads the whole ruleset before it waits for news
  before=$(ticks "$@")
  $enter curl --rate "$rate/h" --config "$dir/flips" 2>&1 | perl -MTime::HiRes=time -ne "$stamp" | grep -E ' (> PATCH|< HTTP)' >"$dir/sent"
  read -r -t "${SETTLE:-1}" <> <(:) || true # the last change's rules
  awk -v t=$(($(ticks "$@") - before)) -v n="$changes" 'BEGIN{printf "CPU of all processes: %.2f ms a change\n", t*10/n}'
  kill $monitor; wait $monitor 2>/dev/null || true
  grep -c 'HTTP/[0-9.]* 200' "$dir/sent" | sed 's/$/ changes accepted/'
  awk 'FNR==NR {k[++m]=$1; next} />/ {while (j<m && k[j+1]<$1) j++; if (j<m) printf "%.2f\n", (k[j+1]-$1)*1000}' "$dir/kernel" "$dir/sent" | sort -n |
    awk '{v[NR]=$1} END{if (NR) printf "change to kernel, %d changes: p50=%.2fms p99=%.2fms max=%.2fms\n", NR, v[int((NR+1)/2)], v[int(NR*.99+.5)], v[NR]; else print "no change reached the kernel"}'
}
