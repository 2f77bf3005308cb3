#!/bin/sh
# A double of systemctl and journalctl for the unit `minik8s`. It does not restart the service.
is_running() { ! flock --nonblock /run/service.lock true; }
case $1 in
start)
  exec 9>/run/service.lock
  flock 9
  # shellcheck disable=SC2046
  env --ignore-environment --chdir=/ $(sed -n 's/^ExecStart=//p' /etc/systemd/system/minik8s.service) \
    </dev/null >/run/service.log 2>&1 &
  echo $! >/run/service.pid
  ;;
stop) ! is_running || { kill "$(cat /run/service.pid)" && flock /run/service.lock true; } ;;
show) if is_running; then echo SubState=running; else echo SubState=auto-restart; fi ;;
--identifier) cat /run/service.log ;;
esac
