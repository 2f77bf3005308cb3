# Shared by what holds the etcd API beside etcd itself: hosts, which are network namespaces, the servers on them, and the end of it all.
# Needs root, openssl, perl, and in $ORACLE/bin (default target/e2e/reference) etcd with its etcdctl and etcd-benchmark: `make reference` makes
# them. A script that sources this sets bin, the minik8s to try, first. Everything goes when the script ends, but for the logs and what was
# compared: KEEP=DIRECTORY keeps those, and a run that fails keeps them under /tmp, as what came of chance does not come again when asked.
set -euo pipefail
export ORACLE=${ORACLE:-$(realpath -m "$(dirname "${BASH_SOURCE[0]}")/../../../target/e2e/reference")} # as in ../../reference/cluster.sh
tools=$ORACLE/bin; started=
[ -x "$tools/etcd" ] || { echo "no etcd in $tools: run 'make reference'" >&2; exit 2; }
[ -x "$bin" ] || { echo "no minik8s at $bin: give its path, or set MINIK8S_BIN" >&2; exit 2; }
for part in daemon isolate network pki; do . "$(dirname "${BASH_SOURCE[0]}")/../../lib/$part.sh"; done

isolate "$@"
dir=$CLUSTER_DIR; START_POLL_SECONDS=0.05
mount --mkdir -t tmpfs tmpfs /run/netns
create_switch 10.80.0.254

# What enters a host: a plain prefix, as behind a function $! would be a shell of its own.
on() { echo "nsenter --net=/run/netns/$1"; }

# Starts a process that ends with the script; its pid is then in started. Its output goes to a file of that name.
start() { # name, command...
  local name=$1; shift
  "$@" >"$dir/$name.log" 2>&1 & started=$!
}
stop() { # pid
  kill -TERM "$1" 2>/dev/null || return 0
  wait "$1" 2>/dev/null || true
}

# Waits until the command succeeds; else says what the log of that name has.
await() { # name, command...
  wait_for_daemon "$dir/$1.log" "${@:2}"
}

tear_down() {
  local status=$?
  set +e
  [ $status = 0 ] || { KEEP=${KEEP:-$(mktemp -d /tmp/m8s-etcd-failed-XXXXXX)}; echo "logs and outputs are in $KEEP" >&2; }
  if [ -n "${KEEP:-}" ]; then mkdir -p "$KEEP"; cp "$dir"/*.log "$dir"/*.txt "$KEEP" 2>/dev/null; fi
}
trap tear_down EXIT
