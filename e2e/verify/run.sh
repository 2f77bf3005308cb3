#!/bin/bash
# Runs the suites of suites.txt in turn, prints a table of results, and fails if any suite has failed.
#
# usage: run.sh [--list] [--since COMMIT] [SUITE...]
#   --list   only prints the names of the selected suites
#   --since  selects the suites that guard a file that differs from COMMIT
#
# A run lasts until all its suites have passed. Until then, the next call continues it with the same seed, and leaves
# out each suite that has passed with the same files and BINARY. SEED sets the seed. The logs are in target/verify.
set -euo pipefail
cd "$(dirname "$0")/../.."
readonly TABLE=e2e/verify/suites.txt LOGS=target/verify STATE=target/verify/run
readonly COMMON_PATHS=(Cargo.toml Cargo.lock Makefile '*.mk' .cargo .config .ci/tools lib
  e2e/{Cargo.toml,bench/lib.sh,conformance/mkimage.py,images.sh,lib,manifests,tools} ':!*README.md')

fail() {
  echo "verify: $1" >&2
  exit 2
}

git_on_guarded() { # SUITE GIT-ARGUMENT...
  local paths
  read -ra paths <<<"${guards[$1]}"
  git "${@:2}" -- "${paths[@]}" "${COMMON_PATHS[@]}"
}

is_affected() { # SUITE
  ! git_on_guarded "$1" diff --quiet "$since" || [ -n "$(git_on_guarded "$1" ls-files --others --exclude-standard)" ]
}

# Prints a hash of all that a suite's result depends on. A deleted file counts by cksum's error.
fingerprint() { # SUITE
  {
    echo "$SEED ${commands[$1]}"
    git_on_guarded "$1" ls-files -z --cached --others --exclude-standard | sort -z |
      xargs -0 cksum ${BINARY:+"$BINARY"} 2>&1 || true
  } | sha256sum | cut -d' ' -f1
}

run_suite() { # SUITE
  local inputs start=$SECONDS result=passed
  inputs=$(fingerprint "$1")
  if grep -qs "^passed .* $inputs$" "$STATE/$1"; then
    echo "== $1 has passed already"
  else
    echo "== $1 (${minutes[$1]} min, after its builds): SEED=$SEED; ${commands[$1]}"
    echo interrupted >"$STATE/$1"
    results[$1]=interrupted
    bash -c "${commands[$1]}" </dev/null 2>&1 | tee --ignore-interrupts "$LOGS/$1.log" || result=FAILED
    echo "$result $((SECONDS - start)) $inputs" >"$STATE/$1"
  fi
  results[$1]=$(<"$STATE/$1")
}

print_results() {
  local name result seconds
  printf '\n%-14s %-12s %s\n' suite result seconds
  for name in "${selected[@]}"; do
    read -r result seconds _ <<<"${results[$name]:-pending}"
    printf '%-14s %-12s %s\n' "$name" "$result" "$seconds"
  done
  echo "seed $SEED; the logs are in $LOGS"
  [ ! -d $STATE ] || echo "the next \`make verify\` continues this run; delete $STATE to start another"
}

all=()
declare -A minutes commands guards results
while IFS='|' read -r name duration command paths; do
  all+=("$name")
  minutes[$name]=$duration commands[$name]=$command guards[$name]=$paths
done < <(sed -E '/^(#|$)/d; s/ *\| */|/g' $TABLE)

named=() since='' list=false
while [ $# != 0 ]; do
  case $1 in
  --list) list=true ;;
  --since)
    since=$(git rev-parse --quiet --verify "${2:-}^{commit}") || fail "SINCE: '${2:-}' is not a commit"
    shift
    ;;
  *)
    [ -n "${commands[$1]:-}" ] || fail "SUITES: unknown suite '$1': use ${all[*]}"
    named+=("$1")
    ;;
  esac
  shift
done
[ ${#named[@]} != 0 ] || named=("${all[@]}")
selected=()
for name in "${named[@]}"; do
  if [ -z "$since" ] || is_affected "$name"; then selected+=("$name"); fi
done
[ ${#selected[@]} != 0 ] || { echo "no suite is affected by the changes since $since" >&2; exit; }
! $list || { printf '%s\n' "${selected[@]}"; exit; }

[ -z "${ARGS:-}" ] || fail "ARGS would run only a part of each suite: pass it to the suite's own target"
[[ -z ${BINARY:-} || (-f $BINARY && -x $BINARY) ]] || fail "BINARY: $BINARY is not an executable"
[[ ${SEED:-0} =~ ^[0-9]+$ ]] || fail "SEED: '$SEED' is not a number"
git rev-parse --git-dir >/dev/null
mkdir -p $STATE
export SEED=${SEED:-$(cat $STATE/.seed 2>/dev/null || echo $SRANDOM)}
echo "$SEED" >$STATE/.seed
for name in "${selected[@]}"; do
  [ -e "$STATE/$name" ] || echo pending >"$STATE/$name"
done

trap print_results EXIT
trap 'exit 130' HUP INT TERM
for name in "${selected[@]}"; do run_suite "$name"; done
# The run may have suites that this call did not select.
grep -qv '^passed ' $STATE/* || rm -r $STATE
[[ ${results[*]} != *FAILED* ]]
