"""Lists what a server and its node hold, by name, so that a leak can be shown and not only counted."""

import json
import os
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path

import usage
from cluster import run

NODE_METRICS = ["metrics", "metrics/resource", "metrics/cadvisor", "metrics/probes"]


class Growth(Enum):
    """How a count may grow without being a leak."""

    NEVER = auto()
    # Such as a pooled connection, or the series for the first response with some status code.
    OCCASIONALLY = auto()
    # Up to a limit of its own, which a run need not reach.
    BOUNDED = auto()


@dataclass
class Held:
    growth: Growth
    items: Counter[str]


Inventory = dict[str, Held]


def inventory(directory: Path, node: str) -> Inventory:
    processes = usage.processes()
    of_server = [process for process in processes if process.kind == usage.CONTROL_PLANE]
    of_node = [process for process in processes if process.kind != usage.CONTROL_PLANE]
    history = directory / "node/agent/history"
    node_files = [file for file in files(directory / "node", directory / "run") if not file.startswith(f"{history}/")]
    node_metrics = [f"/api/v1/nodes/{node}/proxy/{path}" for path in NODE_METRICS]
    mounts = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines()]
    rows = [
        ("server: open files", Growth.OCCASIONALLY, open_files(of_server)),
        ("server: files on disk", Growth.OCCASIONALLY, files(directory / "data")),
        ("server: metric lines", Growth.OCCASIONALLY, series("/metrics")),
        ("node: open files", Growth.OCCASIONALLY, open_files(of_node)),
        ("node: files on disk", Growth.NEVER, node_files),
        ("node: files of pod history", Growth.BOUNDED, files(history)),
        ("node: metric lines", Growth.OCCASIONALLY, series(*node_metrics)),
        ("node: processes", Growth.NEVER, [process.kind for process in of_node]),
        ("node: mounts", Growth.NEVER, [mount for mount in mounts if mount.startswith(f"{directory}/")]),
        ("node: cgroups", Growth.NEVER, cgroups()),
        ("node: links", Growth.NEVER, [link["ifname"] for link in json.loads(run("ip", "-json", "link"))]),
        ("node: nftables rules, chains, sets and elements", Growth.NEVER, nftables()),
    ]
    return {title: Held(growth, Counter(items)) for title, growth, items in rows}


def open_files(processes: list[usage.Process]) -> list[str]:
    targets = []
    for process in processes:
        for descriptor in files(Path(f"/proc/{process.pid}/fd")):
            with suppress(FileNotFoundError):
                targets.append(os.readlink(descriptor))
    return targets


def files(*roots: Path) -> list[str]:
    return [f"{parent}/{name}" for root in roots for parent, dirs, names in os.walk(root) for name in dirs + names]


def series(*paths: str) -> list[str]:
    lines = [line for path in paths for line in run("kubectl", "get", "--raw", path).splitlines()]
    samples = [line for line in lines if line and not line.startswith("#")]
    return [sample[: sample.rfind("}") + 1] or sample.split()[0] for sample in samples]


def cgroups() -> list[str]:
    return [path for path, _, _ in os.walk(usage.CGROUP_ROOT) if usage.PODS_CGROUP in path]


def nftables() -> list[str]:
    items = []
    for entry in json.loads(run("nft", "--json", "list", "ruleset"))["nftables"]:
        for kind, content in entry.items():
            name = f"{kind} {content.get('name') or content.get('chain')}"
            items += [name, *(f"{name}: {element}" for element in content.get("elem", []))]
    return items
