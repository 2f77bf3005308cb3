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
enable) touch /run/service.enabled ;;
disable) rm -f /run/service.enabled ;;
show)
  if is_running; then
    printf 'SubState=running\nMainPID=%s\n' "$(cat /run/service.pid)"
  else
    echo SubState=auto-restart
  fi
  [ ! -e /run/service.enabled ] || echo UnitFileState=enabled
  ;;
--identifier) cat /run/service.log ;;
esac
