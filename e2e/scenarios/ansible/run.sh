#!/bin/bash
# Installs three servers and a worker with playbook.yaml, over SSH, on the machines of the tutorials. A second run must
# change nothing, and a run that changes a setting must stop one server at a time. No request to a pod may fail.
#
# usage: run.sh MINIK8S IMAGES LOGS    IMAGES is the layout of ../tutorials/images.sh
set -euo pipefail
: "${3:?usage: run.sh MINIK8S IMAGES LOGS}"
here=$(dirname "$(realpath "$0")")
# shellcheck source=../tutorials/lib.sh
. "$here/../tutorials/lib.sh"

readonly SERVERS=(server-1 server-2 server-3) MACHINES=(server-1 server-2 server-3 worker)
readonly ALICE_HOME=$CLUSTER_DIR/hosts/laptop/home/alice
export KUBECONFIG=$CLUSTER_DIR/kubeconfig.yaml

create_machines() {
  local index
  # shellcheck disable=SC2119
  start_internet
  add_machine laptop 10.0.0.9
  for index in "${!MACHINES[@]}"; do
    add_machine "${MACHINES[index]}" "10.0.0.$((index + 1))"
    allow_ssh laptop "${MACHINES[index]}"
  done
  install -m 644 "$here"/{ansible.cfg,inventory.ini,playbook.yaml} "$ALICE_HOME"
  jq -n --arg server "$(openssl rand -hex 16)" --arg agent "$(openssl rand -hex 16)" \
    '{server_secret: $server, agent_secret: $agent}' >"$ALICE_HOME/secrets.json"
}

keep_logs() {
  local machine
  for machine in "${MACHINES[@]}"; do
    cp "$CLUSTER_DIR/hosts/$machine/var/log/minik8s.log" "$logs/$machine.log" 2>/dev/null || true
  done
}

play() { # NAME [ARGUMENT...]
  on laptop setpriv --reuid $USER_ID --regid $USER_ID --clear-groups \
    env --ignore-environment --chdir /home/alice HOME=/home/alice LANG=C.UTF-8 PATH=/usr/bin:/bin \
    ansible-playbook --extra-vars @secrets.json "${@:2}" playbook.yaml </dev/null 2>&1 | tee "$logs/$1.log"
}

# Prints the machines that have a change in the recap of a run.
changed_machines() { # NAME
  awk '$2 == ":" && $4 ~ /^changed=[1-9]/ { print $1 }' "$logs/$1.log" | xargs
}

service_pids() {
  local machine
  for machine in "${MACHINES[@]}"; do on "$machine" cat /run/minik8s.pid; done
}

is_served() { # MACHINE-NUMBER
  curl --fail --silent --show-error --max-time 10 --output /dev/null "http://10.0.0.$1/"
}

is_api_ready() { # MACHINE-NUMBER
  local tls=$CLUSTER_DIR/server-1/tls
  curl --fail --silent --max-time 10 --output /dev/null \
    --cacert "$tls/ca.crt" --cert "$tls/admin.crt" --key "$tls/admin.key" "https://10.0.0.$1:6443/readyz"
}

# Appends two numbers for each round of requests: the ingresses that failed, and the servers that were not ready.
send_requests() { # FILE
  local number failed down
  until [ -e "$1.stop" ]; do
    failed=0 down=0
    for number in 1 2 3 4; do is_served $number || failed=$((failed + 1)); done
    # Against the order of the playbook, so that one round does not see two servers in their turns.
    for number in 3 2 1; do is_api_ready $number || down=$((down + 1)); done
    echo "$failed $down" >>"$1"
    sleep 0.1
  done
}

play_under_load() { # NAME MAX-SERVERS-DOWN [ARGUMENT...]
  local rounds=$logs/$1.requests client
  rm -f "$rounds" "$rounds.stop"
  send_requests "$rounds" &
  client=$!
  play "$1" "${@:3}"
  touch "$rounds.stop"
  wait $client
  expect_now "$1: requests were sent" test -s "$rounds"
  expect_now "$1: no request to the web app failed" fails grep -v '^0 ' "$rounds"
  expect_now "$1: at most $2 of the servers were down" fails grep -v " [0-$2]\$" "$rounds"
}

check_run_changes_nothing() { # NAME [ARGUMENT...]
  local pids
  pids=$(service_pids)
  play_under_load "$1" 0 "${@:2}"
  expect_now "$1: no change is reported" test -z "$(changed_machines "$1")"
  expect_now "$1: no service has restarted" test "$(service_pids)" = "$pids"
}

trap keep_logs EXIT
create_machines
play first
expect_now 'first: all machines have changed' test "$(changed_machines first)" = "${MACHINES[*]}"
on server-1 /usr/local/bin/minik8s kubeconfig --server 10.0.0.1 >"$KUBECONFIG"
kubectl create deployment web --image nginx --replicas 2
kubectl expose deployment web --port 80
kubectl create ingress web --rule '/*=web:80'
kubectl rollout status deployment web --timeout "${TIMEOUT_SECONDS}s"
for number in 1 2 3 4; do expect "machine $number serves the web app" is_served $number; done

check_run_changes_nothing second

setting=(--extra-vars '{"server_flags": "--default-not-ready-toleration-seconds 200"}')
play_under_load setting 1 "${setting[@]}"
expect_now 'setting: only the servers have changed' test "$(changed_machines setting)" = "${SERVERS[*]}"
check_run_changes_nothing setting-again "${setting[@]}"
