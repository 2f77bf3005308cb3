# shellcheck shell=bash
# Debian sid with Rust coreutils, sudo-rs and AppArmor.
# variant: sid
# boot: with-server
# linux: latest
# reboot: reset

# shellcheck source=../installed.sh
. ./installed.sh

prepare_host() {
  use_systemd_resolved
  expect 'the coreutils are those in Rust' prints uutils sha256sum --version
  expect 'sudo is sudo-rs' prints sudo-rs sudo --version
  expect 'AppArmor is enabled' aa-enabled
}

test_installed_node server.test
