#!/bin/bash
# Brings up the machines of the Vagrantfile, whose variables hold here too, tries the cluster with this machine's kubectl, and
# destroys them. By hand: `make vagrant`, or this script alone with your own libvirt or VirtualBox.
set -euo pipefail
cd "$(dirname "$0")"
dir=$(mktemp -d)
export VAGRANT_DOTFILE_PATH=$dir KUBECONFIG=$dir/kubeconfig KUBECACHEDIR=$dir/cache
# Seconds for any one condition: emulated machines are slow.
deadline=600
machines=()

# Conditions, which `await` asks again until they hold.
nodes_are_ready() { [ "$(kubectl get nodes --no-headers | grep -cw Ready)" = ${#machines[@]} ]; }
# Each line is a pod's name and address.
probes() { kubectl get pods -l app=probe --no-headers -o custom-columns=:metadata.name,:status.podIP; }
pods_see_each_others_addresses() {
  local pods from source to target
  pods=$(probes) && [ "$(wc -l <<<"$pods")" = ${#machines[@]} ] || return
  while read -r from source; do
    while read -r to target; do
      [ "$(kubectl exec "$from" -- curl -sSm 5 "$target")" = "$to saw $source" ] || return
    done <<<"$pods"
  done <<<"$pods"
}
answers_in_pods() { # URL
  local pods pod
  pods=$(kubectl get pods -l app=probe -o name) && [ -n "$pods" ] || return
  for pod in $pods; do kubectl exec "$pod" -- curl -sSm 5 "$1" | grep ^web-app- || return; done
}
answers_at() { # PORT ADDRESS...
  local address
  for address in "${@:2}"; do curl -sSm 5 --noproxy '*' -H 'Host: web.test' "$address:$1" | grep ^web-app- || return; done
}
balancer_answers() {
  local published
  read -ra published < <(field service/balancer '.status.loadBalancer.ingress[*].ip')
  [ ${#published[@]} = ${#machines[@]} ] && answers_at 8080 "${published[@]}"
}
has_booted_since() { local now; now=$(boot_of "$1") && [ "$now" != "$2" ]; }
is_off() { vagrant status "$1" --machine-readable | grep -E ',state,(shutoff|poweroff)$'; }

step() { echo "== ${SECONDS}s: $*"; }
fail() { echo "FAILED: $*" >&2; exit 1; }
await() {
  local end=$((SECONDS + deadline))
  until "$@" >"$dir/said" 2>&1; do
    [ $SECONDS -lt $end ] || fail "$* in $deadline s: $(cat "$dir/said")"
    sleep 1
  done
}
on() { ssh -F "$dir/ssh" -o ConnectTimeout=30 -o ServerAliveInterval=10 "$1" sudo "${@:2}"; }
field() { kubectl get "$1" -o jsonpath="{$2}{'\n'}"; }
boot_of() { on "$1" cat /proc/sys/kernel/random/boot_id; }
same() { [ "$2" = "$3" ] || fail "$1: $(diff <(echo "$2") <(echo "$3"))"; }
# Prints what minik8s has added to a machine. The locks in /run/minik8s-claims are shared by all nodes of a machine, and stay.
traces() {
  on "$1" sh <<'END'
{ ls /sys/class/net; ip route; } | grep -vE '^(lo|e(th|n)[a-z0-9]+)$|^default|dev e(th|n).* proto kernel'
nft list ruleset
pgrep -l 'minik8s|nginx'
grep minik8s /proc/mounts
ls -d /sys/fs/cgroup/minik8s /run/minik8s /var/lib/minik8s /var/log/pods /var/log/containers 2>/dev/null
find /etc /usr/local /root /home -name '*minik8s*' -o -name .kube
echo end
END
}

everything_answers() {
  await nodes_are_ready
  await pods_see_each_others_addresses
  await answers_in_pods "$(field service/web-app-service .spec.clusterIP)"
  await answers_in_pods web-app-service
  await answers_at "$(field service/node-port '.spec.ports[0].nodePort')" "${addresses[@]}"
  await balancer_answers
  await answers_at 80 "${addresses[@]}"
}

finish() {
  local status=$? machine
  if [ $status != 0 ]; then
    [ ! -e "$KUBECONFIG" ] || kubectl get nodes,pods -o wide --request-timeout=20s || true
    for machine in "${machines[@]}"; do on "$machine" journalctl -u minik8s -n 40 || true; done
  fi
  vagrant destroy --force
  rm -rf "$dir"
}
trap finish EXIT

step "machines start, and their nodes are Ready"
vagrant up --no-tty | tee "$dir/log"
vagrant ssh-config >"$dir/ssh"
mapfile -t machines < <(sed -n 's/^Host //p' "$dir/ssh")
await nodes_are_ready
read -ra addresses < <(field nodes '.items[*].status.addresses[?(@.type=="InternalIP")].address')
same "addresses outside the private network" "" "$(printf '%s\n' "${addresses[@]}" | grep -v '^192\.168\.56\.')"

step "pods reach each other without NAT; ClusterIP, DNS, NodePort, LoadBalancer and Ingress answer"
../images.sh "$dir/images"
tar -C "$dir/images/oci" -c . | on server minik8s image import -
# The tag `latest` would be looked up in a registry.
sed 's/^\( *\)image: .*/&\n\1imagePullPolicy: Never/' ../manifests/web-app.yaml | kubectl apply -f - -f test.yaml
kubectl rollout status deployment/web-app --timeout=${deadline}s
everything_answers

step "the workers' token is in no log"
for machine in "${machines[@]}"; do on "$machine" journalctl; done >>"$dir/log"
! grep -qFf "$dir/token" "$dir/log" || fail "it is in Vagrant's output or in a journal"

step "an agent restarts, and its pods go on"
before=$(on worker1 pgrep nginx)
on worker1 systemctl restart minik8s
everything_answers
same "processes of pods" "$before" "$(on worker1 pgrep nginx)"

step "a worker reboots: its pods end with their hooks, and come back"
before=$(boot_of worker1)
# The connection may break before the command has ended.
on worker1 systemctl reboot || true
await has_booted_since worker1 "$before"
on worker1 test -e /var/lib/probe/stopped || fail "the hook preStop has not run"
everything_answers

step "the server loses its power, and nothing that it has acknowledged"
before=$(printf -- '---\nkind: ConfigMap\napiVersion: v1\nmetadata: {name: c%s, labels: {app: last}}\n' {1..50} |
  kubectl create -f - -o name | sort)
# Off at once, and without a sync. `vagrant halt --force` would have libvirt press the power button.
on server tee /proc/sysrq-trigger <<<o >/dev/null || true
await is_off server
vagrant up --no-tty server
await kubectl get --raw /readyz
same "config maps" "$before" "$(kubectl get configmaps -l app=last -o name | sort)"
everything_answers

step "uninstall leaves nothing"
for machine in "${machines[@]}"; do
  on "$machine" minik8s uninstall --yes
  same "traces on $machine" end "$(traces "$machine")"
done
step "fine"
