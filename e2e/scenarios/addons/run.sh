#!/bin/bash
# Builds add-ons, and tests each on a new cluster. The rest still run after one has failed.
#
# usage: run.sh MINIK8S [--build-only] [--keep] [NAME | NAME+NAME...]...
#   NAME       a directory beside this script; the default is each of them, and then those in TOGETHER
#   NAME+NAME  installs these on one cluster, and then restarts and reboots it; NAME+ does so for one add-on
#   --keep     leaves the cluster running for enter.sh, also after a failure
set -euo pipefail
suite=$(dirname "$(realpath "$0")")
target=$(realpath -m "$suite/../../../target/e2e")
readonly TOGETHER=flux+cert-manager+cloudnative-pg+prometheus

usage() { # ERROR
  echo "$1" >&2
  sed -n '4,7s/^# \?//p' "$0" >&2
  exit 2
}

# A build depends on every file of its add-on but test.sh.
build() ( # NAME
  mkdir -p "$target/addons"
  exec 8>"$target/addons/$1.lock"
  flock 8
  stamp=$target/addons/$1/inputs.sha256
  inputs=$(find "$suite/$1" "$suite"/{lib/build.sh,../../images.sh,../../conformance/mkimage.py} -type f ! -name test.sh \
    -print0 | sort -z | xargs -0 cat | sha256sum)
  [ "$inputs" != "$(cat "$stamp" 2>/dev/null)" ] || exit 0
  "$suite/$1/build.sh" 8>&- && echo "$inputs" >"$stamp"
)

run() { # NAME[+NAME...]
  local name logs
  for name in ${1//+/ }; do build "$name" || return; done
  [ -z "$build_only" ] || return 0
  mkdir -p "$target/results/addons"
  logs=$(mktemp -d "$target/results/addons/$1-XXXX")
  ln -sfn "$logs" "$target/results/addons/$1"
  KEEP=$keep setpriv --pdeathsig TERM "$suite/scenario.sh" "$binary" "$logs" "$1"
}

mapfile -t known < <(dirname "$suite"/*/test.sh | sed 's|.*/||')
build_only='' keep='' selected=() failed=()
for argument in "${@:2}"; do
  case $argument in
  --build-only) build_only=1 ;;
  --keep) keep=1 ;;
  *) selected+=("$argument") ;;
  esac
done
[ -n "$build_only" ] || [ -x "${1:-}" ] || usage "MINIK8S is not an executable: run 'make suite-build'"
binary=$(realpath -m "$1")
[ ${#selected[@]} != 0 ] || selected=("${known[@]}" "$TOGETHER")
for scenario in "${selected[@]}"; do
  for name in ${scenario//+/ }; do
    [ -x "$suite/$name/build.sh" ] || usage "unknown add-on '$name': use one of ${known[*]}"
  done
done

for scenario in "${selected[@]}"; do
  echo "== $scenario"
  run "$scenario" || failed+=("$scenario")
done
[ ${#failed[@]} = 0 ] || { echo "FAILED: ${failed[*]}" >&2; exit 1; }
