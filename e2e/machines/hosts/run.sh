#!/bin/bash
# Boots one virtual machine for each scenario, and exits with 0 only if all pass. Needs kubectl on the PATH, but no KVM.
#
# usage: run.sh MINIK8S ROOTFS LOGS [SCENARIO...]
#   ROOTFS    a directory from rootfs.sh, which stays unchanged; a comment `# variant: NAME` selects ROOTFS/NAME
#   LOGS      receives each machine's console as SCENARIO.log
#   SCENARIO  the name of a file in scenarios/, without .sh; all by default. Its comment `# boot: NAME` selects
#             NAME.sh in place of boot.sh
#
# SCENARIO_TIMEOUT (default 1h) limits each scenario. MINIK8S_ARM64 is the binary for the variant arm64.
set -euo pipefail
[ $# -ge 3 ] || { sed -n '2,10s/^# \?//p' "$0" >&2; exit 2; }
[ -x "$1" ] || { echo "$1 is not an executable: run 'make suite-build'" >&2; exit 2; }
here=$(dirname "$(realpath "$0")")
binary=$1 rootfs=$2 logs=$3 scenarios=("${@:4}")

[ ${#scenarios[@]} -gt 0 ] || mapfile -t scenarios < <(basename -s .sh "$here"/scenarios/*.sh)
for name in "${scenarios[@]}"; do
  [ -f "$here/scenarios/$name.sh" ] || { echo "$here/scenarios has no $name.sh" >&2; exit 2; }
done

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT

boot() { # SCENARIO
  local script=$here/scenarios/$1.sh variant boot images=$dir/images.tar
  variant=$(sed -n 's/^# variant: //p' "$script")
  boot=$(sed -n 's/^# boot: //p' "$script")
  [ "$variant" != arm64 ] || images=$rootfs/$variant/images.tar
  timeout --foreground "${SCENARIO_TIMEOUT:-1h}" "$here/${boot:-boot}.sh" "$binary" "$rootfs/$variant" "$script" \
    "$images" "$here/../../../cmd/packaging/install.sh" </dev/null
}

mkdir -p "$logs"
"$here/../../images.sh" "$dir/images"
tar -C "$dir/images/oci" -cf "$dir/images.tar" .
failed=0
for name in "${scenarios[@]}"; do
  start=$SECONDS
  boot "$name" | sed -u 's/\r//g' | tee "$logs/$name.log" | { grep --line-buffered -aE '^(ok|FAILED): ' || true; } || true
  if grep -qax 'scenario passed' "$logs/$name.log"; then
    echo "$name passed in $((SECONDS - start)) s"
  else
    echo "$name FAILED after $((SECONDS - start)) s: see $logs/$name.log"
    failed=1
  fi
done
exit $failed
