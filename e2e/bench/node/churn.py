"""The rounds and the report of churn.sh.

usage: churn.py DIR NODE ROUNDS PODS     DIR has the server's and the agent's directories
"""

import json
import sys
import time
from dataclasses import dataclass
from pathlib import Path

import usage
from cluster import (
    MAX_EXAMPLES,
    TIMEOUT_SECONDS,
    Object,
    PodWatch,
    create,
    run,
    workload,
)
from inventory import Growth, Inventory, inventory
from tables import print_table

WARM_UP_ROUNDS = 2
SERVICES_PER_ROUND = 10
CRDS_PER_ROUND = 3
OBJECTS_PER_CRD = 10
# Every round has names of its own, because state that is kept by name would not grow otherwise.
NAME_PREFIX = "round-"
# Cleanup is asynchronous, and the slowest of it runs once a minute.
CLEANUP_SECONDS = 70


@dataclass
class Sample:
    rounds: int
    memory_mib: dict[str, float]
    held: Inventory


def main(directory: Path, node: str, rounds: int, pods: int) -> None:
    def sample(after_rounds: int) -> Sample:
        time.sleep(usage.SETTLE_SECONDS)
        held = inventory(directory, node)
        memory = usage.memory_mib()
        return Sample(after_rounds, {"server": memory[usage.CONTROL_PLANE], "node": usage.node_total(memory)}, held)

    for index in range(WARM_UP_ROUNDS):
        churn(f"{NAME_PREFIX}warm-up-{index}", pods)
    samples = [sample(0)]
    for index in range(1, rounds + 1):
        churn(f"{NAME_PREFIX}{index}", pods)
        if index in (rounds // 2, rounds):
            samples.append(sample(index))
    deadline = time.monotonic() + CLEANUP_SECONDS
    while leaks(*samples) and time.monotonic() < deadline:
        samples[-1] = sample(rounds)

    services = rounds * SERVICES_PER_ROUND
    print(f"### {rounds * pods} pods, {services} Services, {rounds * CRDS_PER_ROUND} CRDs and {rounds} namespaces\n")
    report(samples)
    if found := leaks(*samples):
        sys.exit("\n".join(found))


def churn(name: str, pods: int) -> None:
    started = time.monotonic()
    timeout = f"--timeout={TIMEOUT_SECONDS}s"
    groups = [f"group-{index}.{name}.example.com" for index in range(CRDS_PER_ROUND)]
    crds = [f"customresourcedefinitions/widgets.{group}" for group in groups]
    namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}
    services = [service(f"{name}-{index}", node_port=index == 0) for index in range(SERVICES_PER_ROUND)]
    create(name, manifest([namespace, *services, *map(definition, groups)]))
    with PodWatch(name) as watch:
        create(name, workload(pods))
        run("kubectl", "wait", "--for=condition=Established", timeout, *crds)
        create(name, manifest([widget(group, index) for group in groups for index in range(OBJECTS_PER_CRD)]))
        watch.wait_ready(pods)
    run("kubectl", "delete", timeout, f"namespaces/{name}", *crds)
    print(f"{name}: {time.monotonic() - started:.1f} s", file=sys.stderr)


def leaks(first: Sample, middle: Sample, last: Sample) -> list[str]:
    found = []
    for title, held in last.held.items():
        added = held.items - first.held[title].items
        if held.growth == Growth.NEVER:
            leaked = held.items.total() > first.held[title].items.total()
        elif held.growth == Growth.OCCASIONALLY:
            steady = min(growth_per_round(title, first, middle), growth_per_round(title, middle, last)) >= 1
            leaked = steady or any(NAME_PREFIX in item for item in added)
        else:
            leaked = False
        if leaked:
            examples = sorted(added, key=lambda item: NAME_PREFIX not in item)[:MAX_EXAMPLES]
            found.append("\n  ".join([f"FAILED: {title} leak, such as:", *examples]))
    return found


def growth_per_round(title: str, before: Sample, after: Sample) -> float:
    return (after.held[title].items.total() - before.held[title].items.total()) / (after.rounds - before.rounds)


def report(samples: list[Sample]) -> None:
    rows = []
    for owner in samples[0].memory_mib:
        sizes = [sample.memory_mib[owner] for sample in samples]
        rows.append([f"{owner}: memory (PSS, MiB)", *(f"{size:.1f}" for size in sizes), f"{sizes[-1] - sizes[0]:+.1f}"])
    for title in samples[0].held:
        counts = [sample.held[title].items.total() for sample in samples]
        rows.append([title, *map(str, counts), f"{counts[-1] - counts[0]:+}"])
    print_table(["measure", "after the warm-up", "halfway", "at the end", "growth"], rows)


def manifest(objects: list[Object]) -> str:
    return "\n".join(map(json.dumps, objects))


def service(name: str, node_port: bool) -> Object:
    spec = {"type": "NodePort" if node_port else "ClusterIP", "selector": {"app": "web"}, "ports": [{"port": 80}]}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}


def definition(group: str) -> Object:
    schema = {"type": "object", "properties": {"size": {"type": "integer"}}}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"widgets.{group}"},
        "spec": {
            "group": group,
            "scope": "Namespaced",
            "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}],
        },
    }


def widget(group: str, index: int) -> Object:
    return {"apiVersion": f"{group}/v1", "kind": "Widget", "metadata": {"name": f"widget-{index}"}, "size": index}


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2], rounds=int(sys.argv[3]), pods=int(sys.argv[4]))
