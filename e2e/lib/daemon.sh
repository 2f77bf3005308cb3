# shellcheck shell=bash
# Waits for a daemon to start.

# Far more than an idle machine needs, so that a busy one does not fail the run.
START_TIMEOUT_SECONDS=300
# A script that reports how long a start took sets a shorter interval.
START_POLL_SECONDS=0.2

# Waits until the latest background job is ready. Ends the script, with the end of the log, if the job exits first.
wait_for_daemon() { # LOG CONDITION...
  local deadline=$((SECONDS + START_TIMEOUT_SECONDS)) pid=$!
  until "${@:2}" >/dev/null 2>&1; do
    if [ $SECONDS -ge $deadline ] || ! kill -0 "$pid" 2>/dev/null; then
      echo "$(basename "$1" .log) did not become ready; $1 ends with:" >&2
      tail -n 20 "$1" >&2
      exit 1
    fi
    sleep "$START_POLL_SECONDS"
  done
}
