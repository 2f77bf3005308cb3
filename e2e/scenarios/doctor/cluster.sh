# One node in a network namespace, which ends with the script. The caller sets bin, image and results.
# shellcheck shell=bash disable=SC2154

node=doctor-$$-node
# shellcheck source=../../bench/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../bench/lib.sh"
# shellcheck source=lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
netns=$ns
kubeconfig=$dir/data/kubeconfig.yaml
namespace=default

start_cluster() {
  local name
  host_up
  registry_up "$enter"
  # With the tag latest, every restart would pull.
  for name in busybox nginx; do push_image "oci:$dir/images/oci:$name" "library/$name:1" on_host; done
  push_image "oci:$image:apps" library/apps:1 on_host
  # An upstream name server, so that an unknown name gets NXDOMAIN and not a timeout.
  on_host dnsmasq --conf-file=/dev/null --pid-file --no-resolv --no-hosts --address=/#/ \
    --bind-interfaces --listen-address=10.78.0.1
  echo 'nameserver 10.78.0.1' >"$dir/resolv.conf"
  server_up
  MINIK8S_RESOLV_CONF=$dir/resolv.conf MINIK8S_MAX_PODS=250 agent_up
  disown "$server" "$agent"
  soon k wait --for=condition=Ready "node/$node"
  mkdir -p "$results" "$dir/bin"
  ln -s "$bin" "$dir/bin/minik8s"
  echo "$netns $kubeconfig" >"$results/cluster"
}

# Runs a script of programs/ on the node's host, where the commands that the doctor prints work as they are.
run_python() { # SCRIPT [ARGUMENT...]
  on_host env PATH="$dir/bin:$PATH" KUBECONFIG="$kubeconfig" KUBECACHEDIR="$kubeconfig.cache" \
    python3 -Bu "$suite/programs/$1" --results "$results" "${@:2}"
}
