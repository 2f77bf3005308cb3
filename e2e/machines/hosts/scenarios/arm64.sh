# shellcheck shell=bash
# Debian 13 for arm64 with 16 KiB pages and no hardware clock: each boot starts on the day that systemd was built.
# variant: arm64
# boot: with-server
# linux: 6.12
# kernel: initcall_blacklist=pl031_driver_init
# reboot: reset

# shellcheck source=../installed.sh
. ./installed.sh

prepare_host() {
  expect 'pages have 16 KiB' prints '^16384$' getconf PAGESIZE
}

# Stands in for NTP.
set_clock() {
  local now elapsed=$SECONDS
  now=$(curl --silent --show-error --output /dev/null --write-out '%header{date}' "http://$GATEWAY:8000/SHA256SUMS")
  expect 'the clock is more than a day behind' test "$(date +%s)" -lt "$(date --date "$now -1 day" +%s)"
  date --set "$now"
  # Bash counts these by the clock.
  SECONDS=$elapsed
}

[ ! -d "$STATE" ] || must 'the agent starts with the wrong clock' pgrep --exact minik8s
set_clock
test_installed_node server.test
