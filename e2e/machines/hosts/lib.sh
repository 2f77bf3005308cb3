# shellcheck shell=bash
# Assertions and shared steps of the scenarios. API requests go through one `kubectl proxy`, because kubectl takes seconds
# to start under emulation.

# QEMU's user network. A scenario whose node has another address changes NODE_IP.
# shellcheck disable=SC2034
NODE_IP=10.0.2.15 GATEWAY=10.0.2.2
readonly API=http://127.0.0.1:8001 PODS=/api/v1/namespaces/default/pods
readonly TIMEOUT_SECONDS=300
failures=0

# Assertions. `expect` and `eventually` record a failure and go on; `must` waits, and ends the scenario if that fails.

expect() { # DESCRIPTION COMMAND...
  assert_within 0 "$@"
}

eventually() { # DESCRIPTION COMMAND...
  assert_within $TIMEOUT_SECONDS "$@"
}

must() { # DESCRIPTION COMMAND...
  eventually "$@" || finish
}

assert_within() { # SECONDS DESCRIPTION COMMAND...
  local deadline=$((SECONDS + $1))
  until "${@:3}" >/tmp/output 2>&1; do
    if [ $SECONDS -ge $deadline ]; then
      echo "FAILED: $2 ($SECONDS s)"
      tail -n 40 /tmp/output
      failures=$((failures + 1))
      return 1
    fi
    sleep 1
  done
  echo "ok: $2 ($SECONDS s)"
}

prints() { # REGEX COMMAND...
  local output
  output=$("${@:2}" 2>&1)
  echo "$output"
  [[ $output =~ $1 ]]
}

finish() {
  if [ $failures = 0 ]; then
    echo 'scenario passed'
  else
    get $PODS '.items[] | [.metadata.name, .status.phase, .status.message, .status.containerStatuses[]?.state] | tojson'
    get /api/v1/events '.items[] | select(.type == "Warning") | "\(.involvedObject.name) \(.reason): \(.message)"'
    node_log
    dmesg | tail -n 20
  fi
  # Setting a terminal attribute waits until the console has sent everything.
  stty -F /dev/console sane
  exit
}

# The API.

request() { # PATH [OPTION OF curl...]
  curl --silent --show-error --fail-with-body --max-time 30 "$API$1" "${@:2}"
}

get() { # PATH FILTER
  request "$1" | jq --raw-output "$2"
}

create() { # PATH, with YAML as input
  request "$1" --header 'Content-Type: application/yaml' --data-binary @-
}

create_pod() { # NAME, of a file in manifests/
  create $PODS <"manifests/$1.yaml"
}

delete_pod() { # NAME; fails until the pod is gone
  prints '"code": ?404' request "$PODS/$1" --request DELETE
}

is_ready() { # POD
  prints '^True$' get "$PODS/$1" '.status.conditions[]? | select(.type == "Ready") | .status'
}

logs() { # POD [CONTAINER]
  request "$PODS/$1/log?container=${2:-main}"
}

container_states() { # POD
  get "$PODS/$1" '[.status.containerStatuses[] | .containerID, .restartCount, .state] | tojson'
}

run_pod() { # NAME
  must "pod $1 is created" create_pod "$1"
  eventually "pod $1 is ready" is_ready "$1"
}

# Shared steps.

# A scenario that runs minik8s in a container replaces this function.
on_node() { # COMMAND...
  "$@"
}

node_log() {
  on_node journalctl --no-pager --output cat --lines 60 --unit minik8s
}

# Runs minik8s under the unit of `minik8s install`.
start_minik8s() { # [FLAG...]
  sed "/^ExecStart=/s|\$| $*|" minik8s.service >/etc/systemd/system/minik8s.service
  start_unit
  connect
}

start_unit() {
  expect 'check passes' on_node minik8s check
  cat /tmp/output
  must 'minik8s starts' on_node timeout $TIMEOUT_SECONDS systemctl start minik8s
}

# Waits for the node, and gives it the images.
connect() {
  kubectl proxy >/tmp/proxy.log 2>&1 &
  must 'the node is Ready' prints '^True$' get /api/v1/nodes '.items[].status.conditions[] | select(.type == "Ready") | .status'
  must 'images are imported' on_node minik8s image import /e2e/images.tar
}

# A network namespace stands in for another machine: its packets pass the firewall as those from eth0 do.
# It avoids 192.0.2.0/24, because minik8s finds its default address from the route to that network.
add_peer() {
  create_switch 203.0.113.254
  add_netns peer 203.0.113.2
}

remove_peer() {
  ip netns delete peer
  ip link delete switch
}

request_from_peer() { # PORT
  in_netns peer curl --silent --show-error --max-time 10 --header 'Host: web.test' "http://$NODE_IP:$1/"
}

deploy_web_app() {
  add_peer
  must 'the web app is created' kubectl apply --server-side --validate=false --filename manifests/web-app.yaml
  must 'the web app is ready' is_ready web
  must 'its client is ready' is_ready client
  check_web_app
}

# The client pod logs one line for each round of requests.
check_client() {
  eventually 'a pod reaches the Service by address and by name, and the API server' \
    prints 'service=200 dns=200 api=(200|401|403)' request "$PODS/client/log?tailLines=1&sinceSeconds=5"
}

check_web_app() {
  check_client
  eventually 'the Ingress answers' prints '^web saw' curl -sS --max-time 10 --header 'Host: web.test' "http://$NODE_IP/"
  eventually 'the Ingress answers the peer' prints '^web saw' request_from_peer 80
  eventually 'the node port answers the peer' prints '^web saw' request_from_peer 30080
}

# curl exits with 7 if its connection is rejected, and with 28 if it is dropped.
check_firewall_blocks() {
  expect 'the kubelet port is open to the machine' curl --silent --insecure --max-time 30 "https://$NODE_IP:10250/"
  expect 'the firewall closes it to the peer' prints '^curl: \((7|28)\)' request_from_peer 10250
}

check_limits_and_privileges() {
  run_pod guaranteed &&
    expect 'limits apply' prints '^33554432.50000 100000$' kubectl exec guaranteed -- cat /sys/fs/cgroup/{memory.max,cpu.max}
  run_pod privileged && eventually 'a privileged container can mount' prints '^mounted$' logs privileged
}
