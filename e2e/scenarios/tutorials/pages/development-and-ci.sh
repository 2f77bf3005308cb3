#!/bin/bash
# The machine of docs/tutorials/development-and-ci.md, whose user has no sudo.
set -euo pipefail
# shellcheck source=../lib.sh
. "$(dirname "$0")/../lib.sh"

# shellcheck disable=SC2119
start_internet
add_machine laptop 10.0.0.50
add_program laptop docker "$suite/doubles/docker.sh"
on laptop rm /etc/sudoers.d/alice
# The kernel lets no user mount a new /proc while a file of the old one is covered.
on laptop umount /proc/sys/kernel/random/boot_id
follow_page
