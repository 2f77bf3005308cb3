# shellcheck shell=bash
# Assertions, and conditions for them. A failed assertion ends the script, and names the directory in `logs`.

# Far more than an idle machine needs, so that a busy one does not fail the run.
: "${TIMEOUT_SECONDS:=180}"

# Retries the condition until it holds.
expect() { # DESCRIPTION CONDITION...
  local deadline=$((SECONDS + TIMEOUT_SECONDS)) output
  until output=$("${@:2}" 2>&1); do
    if [ $SECONDS -ge $deadline ]; then
      printf 'FAILED: %s\n%s\nsee the logs in %s\n' "$1" "$output" "${logs:?}" >&2
      exit 1
    fi
    sleep 1
  done
  echo "ok: $1"
}

expect_now() { # DESCRIPTION CONDITION...
  TIMEOUT_SECONDS=0 expect "$@"
}

fails() { # COMMAND...
  ! "$@"
}

prints() { # PATTERN COMMAND...
  local output
  output=$("${@:2}" 2>&1) || true
  echo "$output"
  [[ $output =~ $1 ]]
}

field() { kubectl get "${@:2}" -o "jsonpath={$1}"; }
