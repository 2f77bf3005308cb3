#!/bin/bash
# An ordinary user deploys app/ with Tilt to a rootless cluster, and changes its files. No container engine runs.
# usage: run.sh MINIK8S
set -euo pipefail
here=$(dirname "$(realpath "$0")")
# shellcheck source=../scenarios/rootless/lib.sh
. "$here/../scenarios/rootless/lib.sh"
: "${1:?usage: run.sh MINIK8S}"
isolate "$@"

readonly APP=$CLUSTER_DIR/alice/app

tilt() { as alice env --chdir "$APP" TILT_DISABLE_ANALYTICS=1 tilt "$@"; }
kubectl() { as alice kubectl "$@"; }
serves() { prints "^$2$" curl --silent --show-error --max-time 5 "http://localhost:8080$1"; }
containers() { field '.items[*].status.containerStatuses[*].containerID' pods; }
image() { field '.spec.template.spec.containers[0].image' deployment web; }

set_up_host "$1"
add_program tilt
cp -R "$here/app" "$APP"
chown -R alice: "$APP"
as alice minik8s dev --nodes 2 --name tilt --detach
as alice minik8s kubeconfig --name tilt --merge --use

trap '[ $? = 0 ] || cat "$logs/tilt.log" >&2' EXIT
tilt ci --timeout "${TIMEOUT_SECONDS}s" >"$logs/tilt.log" 2>&1
expect "tilt ci deploys through the cluster's registry" prints '^localhost:[0-9]+/web:' image
tilt down >>"$logs/tilt.log"
expect 'tilt down removes the application' prints '^$' kubectl get deployments,pods --output name

tilt up --stream >"$logs/tilt.log" 2>&1 &
expect 'tilt up deploys, and forwards the port' serves / 'first page'
expect "Tilt shows the pod's log" grep 'first server' "$logs/tilt.log"
first_container=$(containers)
first_image=$(image)

echo 'second page' >"$APP/www/index.html"
expect 'a live update changes the page' serves / 'second page'
expect 'the container is the same' prints "^$first_container$" containers

as alice sed -i s/first/second/ "$APP/serve.sh"
expect 'a rebuild changes the server' serves /version 'second server'
expect 'the image is new' test "$(image)" != "$first_image"
expect 'it has the changed page' serves / 'second page'

as alice minik8s dev rm tilt
