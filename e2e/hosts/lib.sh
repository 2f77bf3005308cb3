# shellcheck shell=bash
# Assertions and shared steps of the scenarios. API requests go through one `kubectl proxy`, because kubectl takes seconds
# to start under emulation.

# QEMU's user network.
# shellcheck disable=SC2034
readonly NODE_IP=10.0.2.15 GATEWAY=10.0.2.2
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
    journalctl --no-pager --output cat --lines 60 --unit minik8s
    dmesg | tail -n 20
  fi
  # Setting a terminal attribute waits until the console has sent everything.
  stty -F /dev/ttyS0 sane
  exit
}

# The API.

request() { # PATH [OPTION OF curl...]
  curl --silent --show-error --fail-with-body --max-time 30 "$API$1" "${@:2}"
}

get() { # PATH FILTER
  request "$1" | jq --raw-output "$2"
}

create_pod() { # NAME, of a file in manifests/
  request $PODS --header 'Content-Type: application/yaml' --data-binary "@manifests/$1.yaml"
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

# Runs minik8s under the unit of docs/install/systemd.md.
start_minik8s() {
  expect 'check passes' minik8s check
  cat /tmp/output
  cp minik8s.service /etc/systemd/system/
  must 'minik8s starts' timeout $TIMEOUT_SECONDS systemctl start minik8s
  connect
  must 'images are imported' minik8s image import images.tar
}

connect() {
  kubectl proxy >/tmp/proxy.log 2>&1 &
  must 'the node is Ready' prints '^True$' get /api/v1/nodes '.items[].status.conditions[] | select(.type == "Ready") | .status'
}

deploy_web_app() {
  must 'the web app is created' kubectl apply --server-side --validate=false --filename manifests/web-app.yaml
  must 'the web app is ready' is_ready web
  must 'its client is ready' is_ready client
  check_web_app
}

# The client pod logs one line for each round of requests.
check_web_app() {
  eventually 'a pod reaches the Service by address and by name, and the API server' \
    prints 'service=200 dns=200 api=(200|401|403)' request "$PODS/client/log?tailLines=1&sinceSeconds=5"
  eventually 'the Ingress answers' prints '^web saw' curl -sS --max-time 10 --header 'Host: web.test' "http://$NODE_IP/"
}
