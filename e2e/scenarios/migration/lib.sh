# The assertions of run.sh and volumes.sh. The caller sets dir.
# shellcheck shell=bash disable=SC2154

readonly TIMEOUT_SECONDS=180

fail() { echo "FAIL: $*" >&2; exit 1; }

expect() { # OUTPUT COMMAND...
  local output
  output=$("${@:2}")
  [ "$output" = "$1" ] || fail "${*:2} printed '$output', not '$1'"
}

prints() { # EXIT_CODE TEXT COMMAND...
  local code=0
  "${@:3}" >"$dir/output" 2>&1 || code=$?
  if [ $code != "$1" ] || ! grep -qF -- "$2" "$dir/output"; then
    fail "${*:3}: expected exit code $1 and '$2', got $code and: $(<"$dir/output")"
  fi
}

eventually() { # COMMAND...
  local deadline=$((SECONDS + TIMEOUT_SECONDS))
  until "$@" >"$dir/output" 2>&1; do
    [ $SECONDS -lt $deadline ] || fail "$*: $(<"$dir/output")"
    sleep 1
  done
}
