# shellcheck shell=bash
# Runs inside the virtual machine of vm.sh.
# cpus: 2
# memory: 4096
# linux: 6.12

# shellcheck source=/dev/null
. ./settings.sh
must 'the host has only cgroup v2' test -e /sys/fs/cgroup/cgroup.controllers
modprobe --all overlay br_netfilter
# Debian 13 mounts /tmp with nodev and nosuid, unlike a data directory.
mount --bind /var/tmp /tmp
# shellcheck disable=SC2154 # settings.sh sets the arguments.
differential/node/run.sh bin/minik8s programs /tmp/logs --pods 20 --jobs 2 --timeout 400 --own-cgroups "${arguments[@]}"
