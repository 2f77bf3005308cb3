# shellcheck shell=bash
# The image under podman, with the commands of docs/install/service.md.
# variant: podman

# shellcheck source=../steps.sh
. ./steps.sh

start_container() { # NAME ARGUMENT...
  run "$1 starts" podman run --detach --privileged --name "$1" --hostname "$1" \
    --volume /e2e/registries.yaml:/registries.yaml --env MINIK8S_REGISTRIES=/registries.yaml "${@:2}"
  podman logs --follow "$1" &
}

use_cluster() { # CONTAINER
  must 'it prints a kubeconfig' podman exec "$1" minik8s kubeconfig
  cp /tmp/output "$KUBECONFIG"
  # shellcheck disable=SC2034
  NODE_IP=$(podman inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "$1")
}

KUBECONFIG=/tmp/kubeconfig
run 'the image loads' podman load --input minik8s-image-amd64.tar

start_container minik8s --publish 127.0.0.1:6443:6443 localhost/minik8s
use_cluster minik8s
deploy_readme_app kubectl
must 'it has a machine ID' podman exec minik8s grep -Ex '[0-9a-f]{32}' /etc/machine-id
run 'the container stops' podman stop minik8s
run 'it starts again' podman start minik8s
use_cluster minik8s
check_readme_app kubectl
run 'it is removed' podman rm --force --volumes minik8s

run 'a network is created' podman network create cluster
MINIK8S_TOKEN=$(cat /proc/sys/kernel/random/uuid)
export MINIK8S_TOKEN
start_container server --network cluster --env MINIK8S_TOKEN --publish 127.0.0.1:6443:6443 localhost/minik8s
for name in agent-1 agent-2; do
  start_container $name --network cluster --env MINIK8S_TOKEN localhost/minik8s agent --join https://server:6443
done
use_cluster server
must 'three nodes are Ready' kubectl wait --for condition=Ready node/{server,agent-1,agent-2}
run 'the server is cordoned' kubectl cordon server
deploy_readme_app kubectl
for name in agent-1 agent-2; do
  run "a pod is created on $name" kubectl run $name --image nginx --overrides "{\"spec\": {\"nodeName\": \"$name\"}}"
  eventually 'it reaches the Service by name' prints '^web-' kubectl exec $name -- curl -sS --max-time 10 web
done
