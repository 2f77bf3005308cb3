# shellcheck shell=bash
# Runs the web app, an HTTPS Ingress and Redis with default flags. The machine then pulls a large image, makes a backup,
# runs the doctor, reboots, and meets a pod that leaks memory.
# memory: 256
# reboot: reset

# shellcheck source-path=SCRIPTDIR/.. source=machine.sh
. ./machine.sh

report_memory() { # STEP
  local pid
  pid=$(systemctl show --property MainPID --value minik8s)
  echo "memory, $1, in MiB:$(cat /proc/meminfo "/proc/$pid/status" |
    awk '/^(MemTotal|MemAvailable|SUnreclaim|AnonPages|VmHWM|RssAnon|RssFile):/ { printf " %s %d", $1, $2 / 1024 }')"
}

create_simple_pod() { # NAME IMAGE SCRIPT
  jq -n --arg name "$1" --arg image "$2" --arg script "$3" '{metadata: {$name}, spec: {restartPolicy: "Never",
    containers: [{name: "main", $image, command: ["sh", "-c", $script]}]}}' | create "$PODS"
}

if is_first_boot; then
  # shellcheck disable=SC2119
  install_with_applications
  echo "memory for pods: $(get /api/v1/nodes '.items[0].status.allocatable.memory')"
  report_memory 'with the applications'

  must 'a pod with a 500 MB image is created' create_simple_pod large large:1 true
  assert_within 1500 'its image is pulled' prints large:1 minik8s image ls
  report_memory 'after the pull'
  must 'it is deleted' delete_pod large
  echo 'a long passphrase' >$STATE/passphrase
  run 'a backup is complete' minik8s backup create --repository $STATE/backups --passphrase-file $STATE/passphrase
  eventually 'the doctor finds no error' minik8s doctor --fail-on error
  report_memory 'after the backup and the doctor'
  check_nothing_was_killed
  reboot_machine
fi

check_applications
check_nothing_was_killed
report_memory 'after the reboot'
container_states redis-0 >$STATE/redis
while sleep 1; do request /readyz --max-time 10 --output /dev/null; done 2>$STATE/api-errors &
must 'a pod that leaks memory is created' create_simple_pod leak busybox:1 'yes | tr -d "\n" | tail -n 1'
must 'it is evicted or killed' prints '^Failed .*(low on resource: memory|OOMKilled)' \
  get "$PODS/leak" '.status | "\(.phase) \(.message) \(.containerStatuses[0].state.terminated.reason)"'
expect 'the API server answered every request' diff /dev/null $STATE/api-errors
expect 'Redis kept running' diff $STATE/redis <(container_states redis-0)
check_applications
report_memory 'after the leak'
