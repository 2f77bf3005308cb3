# shellcheck shell=bash
# `check` explains a missing memory controller.
# kernel: cgroup_disable=memory

minik8s check >/tmp/check 2>&1
expect 'check exits with 1' test $? = 1
cat /tmp/check
expect 'check names the cause and the remedy' grep -E '^missing .*cgroup_disable=memory.*remove.*reboot' /tmp/check
