"""Runs a pod on one node, and collects facts about it."""

import json
import re
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlencode

from client import CLOSE, STATUS, STDERR, STDIN, STDOUT, Client
from images import Json
from pods import Case

SERVER = "10.77.0.1:6443"
POLL_SECONDS = 0.7
# One of them runs in each pod, with a line as its input.
EXEC_COMMANDS = [
    ["sh", "-c", "cat; echo error >&2; exit 5"],
    ["sh", "-c", "(sleep 0.5; echo late) & echo early"],
    ["sh", "-c", "kill -KILL $$"],
    ["seq", "20000"],
    ["missing"],
]
# The outcomes of a pod whose container has started.
STARTED = ("running", "Completed", "Error")
# The first alternates with its back-off.
SAME_REASONS = {"ImagePullBackOff": "ErrImagePull"}
# These depend on which pod needs an image first, and on when a retry comes.
TIMING_EVENTS = {"Pulling", "BackOff"}
# containerd can lose a race with the process that holds a new user namespace. The kubelet then tries again.
CONTAINERD_RACE = "failed to mount netns from pid"
# Signals 32 and 33. `make` leaves them ignored, `env` cannot reset them, and so containerd passes them on.
GLIBC_SIGNALS = 0b11 << 31


@dataclass
class Node:
    name: str
    host: str
    namespace: str
    # The API server reaches only its own kind of node.
    kubelet: str | None


OURS = Node("node-1", "node-1", "side-a", None)
REFERENCE = Node("node1", "node-2", "side-b", "10.77.0.12:10250")


class Run:
    def __init__(self, case: Case, node: Node, cluster: Path, timeout: float) -> None:
        self.case = case
        self.node = node
        self.cluster = cluster
        self.timeout = timeout
        self.api = Client(SERVER, cluster, timeout)
        self.streams = Client(node.kubelet or SERVER, cluster, timeout)
        self.root = f"/api/v1/namespaces/{node.namespace}"
        self.path = f"{self.root}/pods/{case.name}"
        self.status: Json = {}
        self.facts: dict[str, str] = {}
        # For the report, and not compared.
        self.warnings: set[str] = set()

    def observe(self) -> None:
        self.create()
        try:
            self.wait("a start or a failure", self.has_settled)
            self.record_status("status")
            self.facts["outcome"] = self.outcome()
            if self.facts["outcome"] in STARTED:
                self.wait("the end of the probe", lambda: "probe: done" in self.log())
                self.record_lines("", self.log())
            if self.facts["outcome"] == "running":
                self.interact()
                self.api.call("DELETE", self.path)
                self.wait("the pod's end", self.has_ended)
                self.record_status("final status")
        except (OSError, RuntimeError) as error:
            self.facts["outcome"] = f"on {self.node.name}: {error}"
        self.record_events()

    def create(self) -> None:
        name = self.case.name
        if any("persistentVolumeClaim" in volume for volume in self.case.spec["volumes"]):
            self.create_claim(name)
        metadata = {"name": name, "finalizers": ["minik8s.io/test"]}
        spec = self.case.spec | {"nodeName": self.node.name}
        self.api.call("POST", f"{self.root}/pods", {"metadata": metadata, "spec": spec})

    def create_claim(self, name: str) -> None:
        (self.cluster / f"{self.node.host}-mnt/claims/{name}").mkdir(parents=True)
        size = {"storage": "1Mi"}
        common = {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
        term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
        volume: Json = {"capacity": size, "local": {"path": f"/mnt/claims/{name}"}}
        volume["nodeAffinity"] = {"required": {"nodeSelectorTerms": [term]}}
        volume_name = f"{self.node.namespace}-{name}"
        self.api.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": volume_name}, "spec": common | volume})
        claim: Json = {"volumeName": volume_name, "resources": {"requests": size}}
        claims = f"{self.root}/persistentvolumeclaims"
        self.api.call("POST", claims, {"metadata": {"name": name}, "spec": common | claim})
        self.wait("a bound claim", lambda: self.api.call("GET", f"{claims}/{name}")["status"]["phase"] == "Bound")

    def delete(self) -> None:
        self.api.connection.close()
        self.api.call("DELETE", self.path)
        self.api.call("PATCH", self.path, {"metadata": {"finalizers": None}})

    def wait(self, subject: str, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + self.timeout
        while not condition():
            if time.monotonic() > deadline:
                raise TimeoutError(f"timed out waiting for {subject}")
            time.sleep(POLL_SECONDS)

    def refresh(self) -> str:
        self.status = self.api.call("GET", self.path)["status"]
        return str(self.status["phase"])

    def container(self) -> Json:
        return dict(self.status.get("containerStatuses", [{}])[0])

    def outcome(self) -> str:
        reasons = [details.get("reason", state) for state, details in self.container().get("state", {}).items()]
        reason: str = self.status.get("reason") or "".join(reasons) or "ContainerCreating"
        return SAME_REASONS.get(reason, reason)

    def has_ended(self) -> bool:
        phase = self.refresh()
        conditions = {it["type"]: it["status"] for it in self.status["conditions"]}
        return phase in ("Succeeded", "Failed") and conditions.get("PodReadyToStartContainers") == "False"

    def has_settled(self) -> bool:
        phase = self.refresh()
        if "terminated" in self.container().get("state", {}) and "reason" not in self.status:
            return self.has_ended()
        if phase == "Running":
            return "EXIT_CODE" not in self.case.env and bool(self.container()["ready"])
        return phase != "Pending" or self.outcome() != "ContainerCreating" or "FailedCreatePodSandBox" in self.events()

    def events(self) -> set[str]:
        events = self.api.call("GET", f"{self.root}/events?fieldSelector=involvedObject.name={self.case.name}")["items"]
        self.warnings |= {event["message"] for event in events if event["type"] == "Warning"}
        events = [event for event in events if CONTAINERD_RACE not in event["message"]]
        # A readiness probe can overlap the container's end.
        return {event["reason"] for event in events if "Readiness probe" not in event["message"]} - TIMING_EVENTS

    def record_events(self) -> None:
        self.api.connection.close()
        reasons = self.events()
        # On a slow machine, the kubelet's first attempt at a volume can fail. The outcome shows a lasting failure.
        if self.node is REFERENCE and self.facts["outcome"] in STARTED:
            reasons.discard("FailedMount")
        self.facts["events"] = " ".join(sorted(reasons))

    def record_status(self, prefix: str) -> None:
        container = self.container()
        facts = {key: self.status.get(key) for key in ("phase", "reason", "qosClass")}
        if self.status["phase"] != "Pending":
            keys = ("ready", "started", "restartCount", "image", "imageID", "user", "volumeMounts")
            facts |= {key: container.get(key) for key in keys}
            facts |= {it["type"]: [it["status"], it.get("reason")] for it in self.status.get("conditions", [])}
        if ended := container.get("state", {}).get("terminated"):
            facts |= {f"exit {key}": ended.get(key) for key in ("exitCode", "signal", "reason")}
            facts["exit message"] = ended["reason"] == "StartError" or ended.get("message")
        for key, value in facts.items():
            self.facts[f"{prefix} {key}"] = re.sub(r"kube-api-access-\w+", "token", json.dumps(value, sort_keys=True))

    def record_lines(self, prefix: str, text: str) -> None:
        text = text.replace(self.node.namespace, "NAMESPACE")
        text = re.sub(r"\b10\.(244\.\d+\.\d+|77\.0\.1[12])\b", "ADDRESS", text)
        # A runtime may log the line of stderr between the parts of a long line of stdout.
        before, stderr, after = text.partition("stderr: text\n")
        for line in (stderr + before + after).splitlines():
            # Other programs on the machine create and remove these.
            if re.match(r"file /dev/loop\d", line):
                continue
            key, _, value = line.partition(":")
            if key == "SigIgn":
                value = f"{int(value, 16) & ~GLIBC_SIGNALS:x}"
            # Other pods try to write in the same hostPath volumes.
            if not re.search(r"/id-\d+$", key):
                value = re.sub(r" id-\d+", "", value) if key == "shm" else value
                self.facts[prefix + key.strip()] = " ".join(value.split())

    def url(self, action: str, query: list[tuple[str, str]]) -> str:
        if not self.node.kubelet:
            return f"{self.path}/{action}?{urlencode(query)}"
        names = {"stdin": "input", "stdout": "output", "stderr": "error", "log": "containerLogs"}
        query = [(names.get(key, key), value) for key, value in query]
        return f"/{names.get(action, action)}/{self.node.namespace}/{self.case.name}/main?{urlencode(query)}"

    def log(self) -> str:
        return self.streams.text("GET", self.url("log", []))

    def exec(self, command: list[str], flags: str, messages: list[bytes]) -> dict[int, bytes]:
        query = [("command", word) for word in command] + [(flag, "1") for flag in flags.split()]
        return self.streams.stream(self.url("exec", query), messages)

    def interact(self) -> None:
        line = bytes([STDIN]) + b"line\n"
        flags = "stdin stdout tty" if self.case.seed % 4 == 0 else "stdout stderr"
        self.record_lines("exec ", self.exec(["/bin/probe", "process"], flags, [])[STDOUT].decode())

        command = EXEC_COMMANDS[self.case.seed % len(EXEC_COMMANDS)]
        reads = "cat" in command[-1]
        channels = self.exec(command, "stdin " * reads + "stdout stderr", [line, bytes([CLOSE, STDIN])] * reads)
        status = json.loads(channels[STATUS] or "{}")
        code = status["details"]["causes"][0]["message"] if status.get("reason") == "NonZeroExitCode" else ""
        self.facts[f"command {command[-1]}"] = f"{status.get('status')} {code} {channels[STDOUT]!r} {channels[STDERR]!r}"

        if "READS_INPUT" in self.case.env:
            query = [("stdin", "1"), ("stdout", "1"), ("tty" if "tty" in self.case.main else "stderr", "1")]
            output = self.streams.stream(self.url("attach", query), [line], until=b"input: line.")[STDOUT]
            earlier, _, reply = output.rpartition(b"probe: done")
            self.facts["attach"] = repr(reply.strip())
            self.facts["attach replays output"] = str(bool(earlier))
        if "exec" in self.case.main["lifecycle"].get("postStart", {}):
            script = "for i in $(seq 30); do test -s $MESSAGE || sleep 1; done; cat $MESSAGE"
            self.facts["postStart job"] = repr(self.exec(["sh", "-c", script], "stdout", [])[STDOUT])
