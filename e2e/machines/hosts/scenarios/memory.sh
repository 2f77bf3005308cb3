# shellcheck shell=bash
# A pod without limits exhausts the memory of a small server, twenty times.
# memory: 1024

# Logs each request that the API server does not answer successfully in time.
probe_api_server() {
  while sleep 1; do request /readyz --max-time 10 --output /dev/null; done 2>/tmp/api-errors
}

start_minik8s
run_pod guaranteed || finish
container_states guaranteed >/tmp/states
systemctl show --property MainPID,NRestarts minik8s >/tmp/process
probe_api_server &

for round in {1..20}; do
  must "round $round: the pod is created" create_pod memory-hog
  must "round $round: it is evicted or killed" prints '^Failed .*(low on resource: memory|OOMKilled)' \
    get "$PODS/memory-hog" '.status | "\(.phase) \(.message) \(.containerStatuses[0].state.terminated.reason)"'
  cat /tmp/output
  must "round $round: it is deleted" delete_pod memory-hog
done

expect 'the API server answered every request' diff /dev/null /tmp/api-errors
expect 'the Guaranteed pod kept running' diff /tmp/states <(container_states guaranteed)
expect 'minik8s did not restart' diff /tmp/process <(systemctl show --property MainPID,NRestarts minik8s)
