# shellcheck shell=bash
# Steps for the variant `user` of rootfs.sh: a workstation with systemd-resolved, and a user who may not use sudo.

log_in() {
  ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
  must 'systemd-resolved has a name server' resolvectl dns eth0 10.0.2.3
  useradd --create-home user
  # Stands for a desktop session: the user's systemd ends with the last one.
  as_user sleep infinity &
  must "the user's systemd runs" as_user systemctl --user is-active default.target
}

# Each command has a logind session of its own, as with SSH.
as_user() { # COMMAND...
  env --default-signal runuser --login user --shell /bin/bash --command "${*@Q}"
}

# Runs a command once, shows its output, and ends the scenario if it fails.
user_runs() { # COMMAND...
  if expect "$*" as_user "$@"; then cat /tmp/output; else finish; fi
}

node_log() {
  tail -n 60 /home/user/.local/share/minik8s/*/dev.log
}
