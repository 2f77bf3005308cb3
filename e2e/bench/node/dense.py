"""The steps of dense.sh that measure or call the pods.

usage: dense.py fill PODS               starts the pods, and compares the cost of each with that at a tenth of them
       dense.py check PODS RESTARTS     waits until they are Ready, and tries the Service, logs and exec
"""

import http.client
import sys
import time
from contextlib import closing, suppress
from datetime import UTC, datetime

import usage
from cluster import TIMEOUT_SECONDS, PodWatch, create, run, workload
from tables import number, print_table

MEMORY = "memory of the node, above an empty one (KiB)"
# Each takes two runs of kubectl.
SAMPLED_PODS = 5
REQUEST_TIMEOUT_SECONDS = 10


def fill(pods: int) -> None:
    # The first pod pulls the image, and starts whatever the node starts on demand.
    with PodWatch("default") as watch:
        create("default", workload(1))
        watch.wait_ready(1)
    run("kubectl", "expose", "deployment/web", "--port=80")
    scale(0)
    run("kubectl", "delete", "pods", "--all", f"--timeout={TIMEOUT_SECONDS}s")
    time.sleep(usage.SETTLE_SECONDS)
    empty_mib = usage.node_total(usage.memory_mib())

    few = pods // 10
    with PodWatch("default") as watch:
        sparse = cost_per_pod(watch, few, empty_mib)
        dense = cost_per_pod(watch, pods, empty_mib)
    rows = [[title, number(sparse[title]), number(dense[title])] for title in sparse]
    print_table(["per pod", f"{few} pods", f"{pods} pods"], rows)
    if dense[MEMORY] > sparse[MEMORY]:
        sys.exit(f"FAILED: a pod takes more memory among {pods} than among {few}")


def cost_per_pod(watch: PodWatch, pods: int, empty_mib: float) -> dict[str, float]:
    added = pods - len(watch.pods)
    meter = usage.CpuMeter()
    scale(pods)
    watch.wait_ready(pods)
    _, start = meter.stop()
    time.sleep(usage.SETTLE_SECONDS)
    _, steady = usage.steady_cpu_percent()
    memory = usage.node_total(usage.memory_mib())
    watch.wait_ready(pods)
    return {
        MEMORY: (memory - empty_mib) * 1024 / pods,
        "steady CPU of the node (% of a core)": usage.node_total(steady) / pods,
        "steady CPU with the pods and the server (% of a core)": sum(steady.values()) / pods,
        "CPU of the node per start (ms)": usage.node_total(start) * 1000 / added,
        "CPU per start with the pods and the server (ms)": sum(start.values()) * 1000 / added,
    }


def scale(replicas: int) -> None:
    run("kubectl", "scale", "deployment/web", f"--replicas={replicas}")


def check(pods: int, restarts: int) -> None:
    since = datetime.now(UTC).isoformat(timespec="seconds")
    with PodWatch("default", restarts) as watch:
        watch.wait_ready(pods)
        names = sorted(watch.pods)
        call_service(set(names))
        for name in names[:SAMPLED_PODS]:
            # The pod logs a line during the sleep.
            output = run("kubectl", "exec", name, "--", "sh", "-c", "sleep 1; cat /config/greeting /secret/token")
            if output != "helloexample":
                sys.exit(f"FAILED: the volumes of pod {name} contain {output!r}")
            if "serving" not in run("kubectl", "logs", name, f"--since-time={since}"):
                sys.exit(f"FAILED: pod {name} has no log line since {since}")
        watch.wait_ready(pods)


def call_service(silent: set[str]) -> None:
    """Sends requests to the cluster IP until each of these pods has answered one."""
    address = run("kubectl", "get", "service/web", "-o", "jsonpath={.spec.clusterIP}")
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while silent:
        if time.monotonic() > deadline:
            sys.exit(f"FAILED: {len(silent)} pods did not answer through the Service, such as {min(silent)}")
        connection = http.client.HTTPConnection(address, timeout=REQUEST_TIMEOUT_SECONDS)
        # The rules follow the pods' readiness with a delay.
        with closing(connection), suppress(OSError):
            connection.request("GET", "/name")
            silent.discard(connection.getresponse().read().decode().strip())


if __name__ == "__main__":
    if sys.argv[1] == "fill":
        fill(int(sys.argv[2]))
    else:
        check(int(sys.argv[2]), restarts=int(sys.argv[3]))
