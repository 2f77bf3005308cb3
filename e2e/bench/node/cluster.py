"""Creates the workload and watches its pods, with kubectl and the cluster in KUBECONFIG."""

import json
import os
import re
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any, Self

Object = dict[str, Any]

WORKLOAD = Path(__file__).with_name("workload.yaml")
# Far more than an idle machine needs, so that a busy one does not fail the run.
TIMEOUT_SECONDS = int(os.environ.get("TIMEOUT_SECONDS", "300"))
# Enough to show the cause of a failure that many pods share.
MAX_EXAMPLES = 5


def run(*command: str, stdin: str = "") -> str:
    """Returns the command's output, or exits if it fails."""
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        sys.exit(f"FAILED: {' '.join(command)}\n{result.stdout}{result.stderr}")
    return result.stdout


def create(namespace: str, manifest: str) -> None:
    run("kubectl", "create", "--validate=false", "-n", namespace, "-f", "-", stdin=manifest)


def workload(replicas: int, file: Path = WORKLOAD) -> str:
    manifest, count = re.subn(r"\breplicas: \d+", f"replicas: {replicas}", file.read_text())
    if count != 1:
        sys.exit(f"{file} must have exactly one `replicas: N`")
    return manifest


class PodWatch:
    """The pods of a namespace, kept current by one watch: polling would add to the load that is measured."""

    def __init__(self, namespace: str, expected_restarts: int = 0) -> None:
        self.namespace = namespace
        self.expected_restarts = expected_restarts
        # Guards the fields below.
        self.changed = threading.Condition()
        self.closed = False
        self.faults: list[str] = []
        self.path = f"/api/v1/namespaces/{namespace}/pods"
        initial = json.loads(run("kubectl", "get", "--raw", self.path))
        self.pods: dict[str, Object] = {pod["metadata"]["name"]: pod for pod in initial["items"]}
        self.resource_version: str = initial["metadata"]["resourceVersion"]
        self.kubectl = self._watch()
        threading.Thread(target=self._follow, daemon=True).start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with self.changed:
            self.closed = True
        self.kubectl.kill()
        self.kubectl.wait()

    def wait_ready(self, count: int) -> None:
        """Exits unless `count` pods become Ready, and none has restarted or lost Ready since the watch began."""
        with self.changed:
            self.changed.wait_for(lambda: self.faults or self._ready_count() >= count, TIMEOUT_SECONDS)
            if not self.faults and self._ready_count() >= count:
                return
            headline = f"FAILED: {self._ready_count()} of {count} pods are Ready"
            causes = self.faults[:MAX_EXAMPLES] or [f"timed out after {TIMEOUT_SECONDS} s"]
        warnings = run("kubectl", "get", "events", "-n", self.namespace, "--field-selector=type=Warning")
        sys.exit("\n".join([headline, *causes, *warnings.splitlines()[-MAX_EXAMPLES:]]))

    def _ready_count(self) -> int:
        return sum(map(self._is_ready, self.pods.values()))

    def _is_ready(self, pod: Object) -> bool:
        conditions = pod["status"].get("conditions", [])
        ready = any(condition["type"] == "Ready" and condition["status"] == "True" for condition in conditions)
        return ready and restarts(pod) == self.expected_restarts

    def _watch(self) -> "subprocess.Popen[bytes]":
        path = f"{self.path}?watch=true&resourceVersion={self.resource_version}"
        return subprocess.Popen(["kubectl", "get", "--raw", path], stdout=subprocess.PIPE)

    def _follow(self) -> None:
        """Resumes the watch, which kube-apiserver ends if its client falls behind in a burst."""
        while True:
            self._read_events()
            status = self.kubectl.wait()
            with self.changed:
                if status != 0:
                    self.faults.append(f"the watch ended with status {status}")
                    self.changed.notify()
                if self.closed or self.faults:
                    return
                self.kubectl = self._watch()

    def _read_events(self) -> None:
        for line in self.kubectl.stdout or []:
            if not line.endswith(b"\n"):
                break
            with self.changed:
                self._apply(json.loads(line))
                self.changed.notify()

    def _apply(self, event: Object) -> None:
        if event["type"] == "ERROR":
            self.faults.append(f"the watch failed: {event['object']['message']}")
            return
        pod = event["object"]
        self.resource_version = pod["metadata"]["resourceVersion"]
        name = pod["metadata"]["name"]
        if event["type"] == "DELETED":
            self.faults.append(f"pod {name} was deleted")
        elif restarts(pod) > self.expected_restarts:
            self.faults.append(f"pod {name} restarted")
        elif name in self.pods and self._is_ready(self.pods[name]) and not self._is_ready(pod):
            self.faults.append(f"pod {name} is no longer Ready")
        self.pods[name] = pod


def restarts(pod: Object) -> int:
    return sum(container["restartCount"] for container in pod["status"].get("containerStatuses", []))
