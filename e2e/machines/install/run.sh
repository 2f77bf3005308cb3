#!/bin/bash
# Installs the release files in one virtual machine for each scenario, and exits with 0 only if all pass.
#
# usage: run.sh DIST ROOTS LOGS [SCENARIO...]
#   ROOTS  has a directory from ../hosts/rootfs.sh for each variant; a scenario's comment `# variant:` names its own
set -euo pipefail
dist=${1:?usage: run.sh DIST ROOTS LOGS [SCENARIO...]} roots=$2 logs=$3 scenarios=("${@:4}")
[ -f "$dist/SHA256SUMS" ] || { echo "$dist has no release files: run 'make dist'" >&2; exit 2; }
here=$(dirname "$(realpath "$0")")
# shellcheck source=gateway.sh
. "$here/gateway.sh"

[ ${#scenarios[@]} -gt 0 ] || mapfile -t scenarios < <(basename -s .sh "$here"/scenarios/*.sh)
mkdir -p "$logs"
"$here/../../images.sh" "$dir/images"
"$here/releases.sh" "$dist" "$dir/releases"
start_gateway "$dist" "oci:$dir/images/oci:nginx"
failed=0
for name in "${scenarios[@]}"; do
  script=$here/scenarios/$name.sh start=$SECONDS
  variant=$(grep -oP '^# variant: \K.*' "$script")
  TAP=tap0 timeout --foreground 30m "$here/../hosts/boot.sh" '' "$roots/$variant" "$script" "$dir/releases" \
    "$here/steps.sh" "$dir/registries.yaml" "$dist"/{install.sh,SHA256SUMS*,*amd64*} \
    </dev/null >"$logs/$name.log" || true
  if grep -qa '^scenario passed' "$logs/$name.log"; then
    echo "$name passed in $((SECONDS - start)) s"
  else
    echo "$name FAILED after $((SECONDS - start)) s: see $logs/$name.log"
    failed=1
  fi
done
exit $failed
