#!/bin/sh
# shellcheck shell=dash disable=SC2046,SC2005,SC2086,SC2116
# Prints what this process sees and may do, as lines of `KEY: VALUE`. Runs under busybox.
# With the argument `process` it describes only itself. Otherwise it goes on as the container's main program.

may() { # KEY COMMAND...
  local key=$1
  shift
  if ("$@") >/dev/null 2>&1; then echo "may $key: yes"; else echo "may $key: no"; fi
}

process() {
  echo "cwd: $PWD"
  grep -E '^(Umask|Uid|Gid|Groups|SigBlk|SigIgn|Cap|NoNewPrivs|Seccomp:)' /proc/self/status | sed 's/:\s*/: /'
  tr '\0' '\n' </proc/$$/environ | sed 's/^/env /; s/=/: /'
  sed -En 's/^Max (.{21}) */limit \1: /p' /proc/$$/limits
  echo "oom_score_adj: $(cat /proc/$$/oom_score_adj)"
  echo "descriptors:" $(ls /proc/self/fd)
  echo "keyrings: $(grep -c '_ses\.' /proc/keys | sed 's/^[1-9].*/some/')"
  stat -L -c 'stream %n: %F %a %u' /proc/self/fd/0 /proc/self/fd/1 /proc/self/fd/2
  may 'open its terminal' eval ': </dev/tty'
  awk -F : '{ print "cgroup " $2 ": " ($3 ~ /kubepods.*pod.*\/[0-9a-f]{64}/ ? "own" : $3) }' /proc/$$/cgroup
}

# A later mount hides those at and below its path. Those in /proc/sys belong to the test's hosts.
mounts() {
  awk '$5 !~ /^.proc.sys[/]/ {
    shared = ""
    for (i = 7; $i != "-"; i++) if ($i ~ /^shared/) shared = " shared"
    for (path in seen) if (index(path, $5 "/") == 1) delete seen[path]
    seen[$5] = $(i + 1) " " $6 shared
  } END { for (path in seen) print "mount " path ": " seen[path] }' /proc/$$/mountinfo
}

files() {
  stat -c 'file %n: %A %u:%g' / /* /etc/* "$PWD" "$MESSAGE"
  find /dev -xdev ! -path '/dev/pts/*' ! -name termination-log -exec stat -c 'file %n: %A %u:%g' {} +
  echo "shm:" $(ls /dev/shm)
  find /x /data /v/* /v/*/inner -xdev \( -type f -exec stat -c 'file %n: %A %u:%g %s %h' {} + \) -o \
    -exec stat -c 'file %n: %A %u:%g %t:%T' {} + | sed -E 's/\.\.[0-9_.]+/..TIME/; /token:/s/ [0-9]+ 1$//'
  find /x /data -xdev -type f -exec stat -c 'time %n: %Y' {} +
  for file in /etc/hosts /etc/hostname /etc/resolv.conf; do
    echo "text $file:" $(grep -v '^#' $file | sort)
  done
  for dir in / /data /absent/volume /dev/shm /v/*; do
    [ -d "$dir" ] || continue
    may "write in $dir" eval "touch $dir/$ID && rm $dir/$ID"
    may "use a device in $dir" eval "mknod $dir/$ID c 1 3 && trap 'rm $dir/$ID' EXIT && echo >$dir/$ID"
  done
}

kernel() {
  echo "hostname: $(hostname)"
  echo "is process 1: $(($$ == 1))"
  echo "mapped IDs: $(awk '{ print $3 }' /proc/$$/uid_map)"
  may 'use an image device' eval 'test -c /x/null && echo >/x/null'
  may 'read the kernel log device' eval 'mknod /tmp/kmsg c 1 11 && : </tmp/kmsg'
  may 'create a user namespace' unshare -U true
  may mount unshare -m mount -t tmpfs none /tmp
  may chroot chroot / true
  may ping ping -c 1 -W 5 127.0.0.1
  sysctl net.ipv4.ip_unprivileged_port_start net.ipv4.ping_group_range $SYSCTLS | sed 's/^/sysctl /; s/ =/:/'
  [ -z "$HAS_HOST_SYS" ] || return
  for file in memory.max memory.swap.max memory.oom.group cpu.max cpu.weight pids.max \
    memory/memory.limit_in_bytes cpu/cpu.shares cpu/cpu.cfs_quota_us; do
    [ ! -e /sys/fs/cgroup/$file ] || echo "resource $file: $(cat /sys/fs/cgroup/$file)"
  done
}

# The steps of BuildKit's image.
manage_cgroups() {
  cd "/sys/fs/cgroup$(cut -d : -f 3 /proc/$$/cgroup)" && mkdir init && echo $$ >init/cgroup.procs &&
    echo +memory >cgroup.subtree_control
  echo "nested cgroups: $?"
}

process
[ "$1" != process ] || exit 0
echo 'stderr: text' >&2
echo "arguments: $*"
may 'write to stdin' eval 'test -t 0 || echo >&0'
{ mounts; files; kernel; } 2>/dev/null
printf 'long line: %040000d\n' 0
[ -z "$MANAGES_CGROUPS" ] || manage_cgroups 2>&1
if [ -n "$REOPENS_TERMINAL" ]; then
  exec </dev/null >/dev/null 2>&1
  sleep 1
  exec </dev/console >/dev/console 2>&1
fi
# The exit code tells which signal has stopped the container.
for signal in 2 3 10 15 37; do
  # shellcheck disable=SC2064
  trap "exit $signal" $signal
done
echo 'probe: done'
[ -z "$EXIT_CODE" ] || { printf 'partial line: text'; exit "$EXIT_CODE"; }
[ -z "$READS_INPUT" ] || { read -r line && echo "input: $line."; }
sleep 100000 &
wait
