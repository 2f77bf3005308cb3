#!/bin/bash
# Runs this checkout's built tests in a virtual machine. tests.sh selects them.
#
# usage: run.sh MINIK8S ROOTFS LOGS [NEXTEST-ARGUMENT...]
#   ROOTFS  the variant `trixie` of ../hosts/rootfs.sh
#   LOGS    receives the machine's console as console.log
set -euo pipefail
[ $# -ge 3 ] || { sed -n '2,6s/^# \?//p' "$0" >&2; exit 2; }
binary=$(realpath "$1") rootfs=$(realpath "$2") logs=$(realpath -m "$3") arguments=("${@:4}")
cd -P "$(dirname "$0")/../../.."
checkout=$PWD

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
mkdir -p "$dir/checkout" "$logs"
declare -p checkout arguments >"$dir/settings.sh"
# With these two files, nextest needs no cargo.
cargo metadata --locked --format-version 1 --no-deps >"$dir/cargo.json"
cargo nextest list --locked --workspace --list-type binaries-only --message-format json |
  jq '."rust-binaries" |= with_entries(select(.key | test("^(e2e::|node|host|runtime|utils|minik8s|dev-cluster)")))' \
    >"$dir/binaries.json"
{
  git -c core.quotePath=false ls-files --cached --others --exclude-standard | grep -vxF -f <(git ls-files --deleted)
  jq -r '."rust-binaries"[]."binary-path" | ltrimstr(env.PWD + "/")' "$dir/binaries.json"
  printf '%s\n' target/*/debug/examples/{shim,differential} target/tools/bin/{cargo-nextest,helm}
} | xargs -d '\n' cp --parents --dereference --target-directory "$dir/checkout"

e2e/machines/hosts/boot.sh "$binary" "$rootfs" e2e/machines/debian-13/tests.sh "$dir"/* </dev/null | sed -u 's/\r//g' |
  tee "$logs/console.log"
grep -qax 'scenario passed' "$logs/console.log"
