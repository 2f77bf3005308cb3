# shellcheck shell=bash
# Fills the store with Helm's Secrets until the server refuses. The machine then serves Helm, takes a snapshot and a
# scheduled backup, and survives a kill, a reboot and an upgrade, until releases are deleted.
# memory: 256
# reboot: reset

# shellcheck source-path=SCRIPTDIR/.. source=machine.sh
. ./machine.sh
readonly INSTALLED=/usr/local/bin/minik8s

# Has the gateway run a step of ../releases.py.
from_outside() { # STEP
  curl --silent --show-error --fail-with-body --data-binary "@$KUBECONFIG" "http://$GATEWAY:8001/$1"
}

server_pid() { systemctl show --property MainPID --value minik8s; }

# Prints the server's anonymous memory, the machine's, and what is available, in KiB. Its pause starts no process.
sample_memory() {
  local pid=0 pause status meminfo
  local pattern='RssAnon:[[:space:]]*([0-9]+).*MemAvailable: *([0-9]+).*AnonPages: *([0-9]+)'
  exec {pause}<> <(:)
  while :; do
    if [ -e "/proc/$pid/status" ]; then
      read -rd '' status <"/proc/$pid/status"
      read -rd '' meminfo </proc/meminfo
      [[ ! $status$meminfo =~ $pattern ]] || echo "${BASH_REMATCH[1]} ${BASH_REMATCH[3]} ${BASH_REMATCH[2]}"
    else
      pid=$(server_pid)
    fi
    read -rt 0.2 -u "$pause"
  done
}

# Redis and its Service must not notice anything that happens to the server.
call_redis() {
  local reply
  while sleep 2; do
    reply=$(redis 'GET key' 2>&1)
    [[ $reply = *kept* ]] || echo "after $SECONDS s: $reply"
  done
}

start_sampling() {
  : >$STATE/samples
  sample_memory >>$STATE/samples &
}

step() { # DESCRIPTION COMMAND...
  expect "$@" && cat /tmp/output
  check_applications
  expect 'no process was killed for memory' prints 'oom_kill 0' grep oom_kill /proc/vmstat
  awk -v step="$1" '$1 > server { server = $1 } $2 > all { all = $2 } NR == 1 || $3 < free { free = $3 }
    END { printf "memory, %s, in MiB: server %d, all processes %d, available %d\n", step, server / 1024, all / 1024,
      free / 1024 }' $STATE/samples
  : >$STATE/samples
}

wait_for() { # CONDITION...
  local deadline=$((SECONDS + TIMEOUT_SECONDS))
  until "$@" >/tmp/condition 2>&1; do
    [ $SECONDS -lt $deadline ] || { cat /tmp/condition; return 1; }
    sleep 2
  done
}

has_scheduled_backup() {
  request /metrics | grep -E '^minik8s_backup_last_success_timestamp_seconds\{schedule="backup"\} [1-9]'
}

schedule_backup() {
  echo 'a long passphrase' >$STATE/passphrase
  $INSTALLED install --backup-repository $STATE/backups --backup-passphrase-file $STATE/passphrase >/dev/null &&
    wait_for has_scheduled_backup
}

kill_server() {
  local pid
  pid=$(server_pid)
  kill -KILL "$pid" && wait_for test ! -d "/proc/$pid" && wait_for request /readyz
}

upgrade() {
  $INSTALLED upgrade "http://$GATEWAY:8000/new" --yes --timeout 10m &&
    prints appended tail -c 9 "/proc/$(server_pid)/exe"
}

if is_first_boot; then
  mapfile -t flags <server.flags
  install_with_applications --release-key /e2e/test.pub "${flags[@]}"
  start_sampling
  call_redis >$STATE/redis-errors &
  step 'the store is filled until the server refuses' from_outside fill
  step 'ten clients run helm list' from_outside list
  step 'a snapshot is saved' $INSTALLED snapshot save $STATE/snapshot.tar
  step 'a scheduled backup is complete' schedule_backup
  check_nothing_was_killed
  step 'the server returns from a kill' kill_server
  expect 'Redis answered every request' diff /dev/null $STATE/redis-errors
  reboot_machine
fi

start_sampling
step 'the server returns from a reboot' wait_for request /readyz
check_nothing_was_killed
call_redis >$STATE/redis-errors &
step 'the upgrade succeeds' upgrade
step 'deleting releases makes room' from_outside make-room
expect 'Redis answered every request' diff /dev/null $STATE/redis-errors
