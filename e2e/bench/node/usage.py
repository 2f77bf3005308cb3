"""Reads the memory and CPU time of a cluster's processes, by kind.

They are those in this process's network namespace or in the node's cgroups, and their descendants. PODS_CGROUP is the
cgroup of all pods, and a prefix of that of minik8s' shims. A process of an unknown kind counts for the node.
"""

import os
import time
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

CGROUP_ROOT = Path("/sys/fs/cgroup")
PODS_CGROUP = os.environ["PODS_CGROUP"]

CONTROL_PLANE = "control plane"
PODS = "pods"
KINDS_BY_PROGRAM = {
    "etcd": CONTROL_PLANE,
    "kube-apiserver": CONTROL_PLANE,
    "kube-controller-manager": CONTROL_PLANE,
    "kube-scheduler": CONTROL_PLANE,
    "kubelet": "kubelet",
    "containerd": "containerd",
    "containerd-shim-runc-v2": "shims",
}
KINDS_BY_SUBCOMMAND = {"server": CONTROL_PLANE, "agent": "agent", "shim": "shims"}
TEST_PROGRAMS = {"docker-registry", "kubectl"}

# One period of the workload's slowest probe, so that every probe has run before a measurement.
SETTLE_SECONDS = 10
# A multiple of the probes' periods and of the agent's interval for usage history.
STEADY_SECONDS = int(os.environ.get("STEADY_SECONDS", "30"))

ByKind = dict[str, float]


@dataclass
class Process:
    pid: int
    kind: str


def processes() -> list[Process]:
    network = os.readlink("/proc/self/ns/net")
    children = defaultdict(list)
    pending = []
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with suppress(OSError):
            parent = int(read(pid, "stat").rpartition(")")[2].split()[1])
            children[parent].append(pid)
            if f":{PODS_CGROUP}" in read(pid, "cgroup") or os.readlink(f"/proc/{pid}/ns/net") == network:
                pending.append(pid)
    members = set()
    while pending:
        pid = pending.pop()
        members.add(pid)
        pending += children.pop(pid, [])
    found = []
    for pid in sorted(members - {os.getpid()}):
        with suppress(FileNotFoundError, ProcessLookupError):
            if kind := kind_of(read(pid, "cmdline").split("\0"), read(pid, "cgroup")):
                found.append(Process(pid, kind))
    return found


def kind_of(command: list[str], cgroups: str) -> str | None:
    """Returns None for a zombie, and for the programs of the test itself."""
    program = os.path.basename(command[0])
    if len(command) < 2 or program in TEST_PROGRAMS:
        return None
    if command[1:3] == ["shim", "--template"]:
        return "shim template"
    fallback = PODS if f":{PODS_CGROUP}/" in cgroups else "other node processes"
    return KINDS_BY_PROGRAM.get(program) or KINDS_BY_SUBCOMMAND.get(command[1], fallback)


def node_total(usage: ByKind) -> float:
    return sum(value for kind, value in usage.items() if kind not in (CONTROL_PLANE, PODS))


def memory_mib() -> ByKind:
    """The proportional set size (PSS), which divides a shared page among the processes that map it."""
    memory: ByKind = defaultdict(float)
    for process in processes():
        with suppress(FileNotFoundError, ProcessLookupError):
            memory[process.kind] += field(read(process.pid, "smaps_rollup"), "Pss:") / 1024
    return memory


class CpuMeter:
    """Measures CPU time from its creation until `stop`. The machine's figure leaves out the scans of /proc."""

    def __init__(self) -> None:
        self.processes = {process.pid: process_seconds(process.pid) for process in processes()}
        self.pods = pods_seconds()
        self.machine = machine_seconds()

    def stop(self) -> tuple[float, ByKind]:
        """Returns the seconds of the whole machine, and of each kind. Only that of the pods has exited processes."""
        machine = machine_seconds() - self.machine
        used: ByKind = defaultdict(float, {PODS: pods_seconds() - self.pods})
        for process in processes():
            if process.kind != PODS:
                used[process.kind] += max(0, process_seconds(process.pid) - self.processes.get(process.pid, 0))
        return machine, used


def steady_cpu_percent() -> tuple[float, ByKind]:
    """Like `CpuMeter.stop`, in percent of a core over the next STEADY_SECONDS."""
    meter = CpuMeter()
    time.sleep(STEADY_SECONDS)
    machine, used = meter.stop()
    scale = 100 / STEADY_SECONDS
    return machine * scale, {kind: seconds * scale for kind, seconds in used.items()}


def process_seconds(pid: int) -> float:
    # The clock of clock_getcpuclockid(3). /proc/PID/stat counts in steps of 10 ms, which is too coarse for a shim.
    try:
        return time.clock_gettime(~pid << 3 | 2)
    except OSError:
        return 0


def pods_seconds() -> float:
    if (CGROUP_ROOT / "cgroup.controllers").exists():
        return field(Path(f"{CGROUP_ROOT}{PODS_CGROUP}/cpu.stat").read_text(), "usage_usec") / 1e6
    return int(Path(f"{CGROUP_ROOT}/cpuacct{PODS_CGROUP}/cpuacct.usage").read_text()) / 1e9


def machine_seconds() -> float:
    user, nice, system, _idle, _iowait, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


def read(pid: int, file: str) -> str:
    return Path(f"/proc/{pid}/{file}").read_text(errors="replace")


def field(text: str, name: str) -> int:
    words = text.split()
    return int(words[words.index(name) + 1])
