"""One run of node.sh on a new cluster. Prints its figures as a line of JSON.

usage: measure.py LOAD MANIFEST PODS
"""

import json
import re
import sys
import time
from pathlib import Path

import usage
from cluster import PodWatch, create, run, workload

# The kubelet needs about two seconds to start and remove each.
SINGLE_PODS = 9


def main(load: str, manifest: str, pods: int) -> None:
    # The first pod pulls the image, and starts whatever the node starts on demand.
    single_pod_ms(load, 1)
    time.sleep(usage.SETTLE_SECONDS)
    empty_memory = usage.memory_mib()
    one_pod = single_pod_ms(load, SINGLE_PODS)

    with PodWatch("default") as watch:
        started = time.monotonic()
        create("default", manifest)
        watch.wait_ready(pods)
        all_pods = time.monotonic() - started
        time.sleep(usage.SETTLE_SECONDS)
        machine_cpu, cpu = usage.steady_cpu_percent()
        full_memory = usage.memory_mib()
        watch.wait_ready(pods)

    totals = {
        "empty_memory": usage.node_total(empty_memory),
        "full_memory": usage.node_total(full_memory),
        "cpu": machine_cpu,
        "one_pod": one_pod,
        "all_pods": all_pods,
    }
    print(*(f"{name}={value:.2f}" for name, value in totals.items()), file=sys.stderr)
    print(json.dumps({"totals": totals, "empty_memory": empty_memory, "full_memory": full_memory, "cpu": cpu}))


def single_pod_ms(load: str, count: int) -> float:
    """Starts and deletes pods one after another. Returns the median time from create to Ready."""
    output = run(load, "-strict", "-n", str(count), "-c", "1", "ready")
    median = re.search(r"^ready .* p50=([\d.]+)ms", output, re.MULTILINE)
    if not median:
        sys.exit(f"FAILED: a single pod did not become Ready\n{output}{run('kubectl', 'get', 'events', '-n', 'load')}")
    return float(median[1])


if __name__ == "__main__":
    replicas = int(sys.argv[3])
    main(sys.argv[1], workload(replicas, Path(sys.argv[2])), replicas)
