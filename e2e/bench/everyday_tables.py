"""Prints the medians of everyday.sh's runs as Markdown tables.

Each line of stdin is a server's name followed by a line of the load generator.
A ratio is Kubernetes' median divided by that of minik8s.
"""

import re
import sys
from collections import defaultdict
from statistics import median

REQUESTS = {
    "table": "`kubectl get pods` (a Table, in pages)",
    "select": "label selector that matches one pod",
    "field": "field selector: a node's ten pods",
    "metadata": "metadata-only list",
    "pages": "pods in pages",
    "custompages": "custom resources in pages",
    "list1": "whole list, one client",
    "list": "whole list, eight clients",
    "relist": "whole list after one pod has changed",
    "create": "create",
    "apply": "server-side apply",
    "custom": "custom resource create",
    "get": "get",
    "fanout": "watch event",
    "patch": "patch",
    "delete": "delete",
}
MEMORY = {
    ("memory", "RssAnon"): "anonymous (`RssAnon`), pods listed and updated",
    ("peak", "VmHWM"): "peak resident (`VmHWM`), whole run",
}
# For each unit of the load generator: the unit in the tables, and the divisor.
UNITS = {"us": ("ms", 1000), "ms": ("ms", 1), "kB": ("MiB", 1024)}

# Each run's value of one figure, by server.
Samples = dict[str, list[float]]


def main() -> None:
    figures: dict[tuple[str, str], Samples] = defaultdict(dict)
    for line in sys.stdin:
        server, test, fields = line.split(maxsplit=2)
        for name, value in re.findall(r"(\w+)=([\d.]+)", fields):
            figures[test, name].setdefault(server, []).append(float(value))
    compared = "Kubernetes" in figures["create", "cpu"]
    others = ["Kubernetes", "ratio"] if compared else []

    rows = [
        [title, *cells(figures[test, "cpu"], "us"), *cells(figures[test, "p50"], "ms")]
        for test, title in REQUESTS.items()
    ]
    cpu, wait = "CPU per operation: minik8s", "client wait: minik8s"
    print_table(["request", cpu, *others, wait, *others], rows)
    rows = [[title, *cells(figures[key], "kB")] for key, title in MEMORY.items()]
    print_table(["memory", "minik8s", *others], rows)


def cells(samples: Samples, source_unit: str) -> list[str]:
    unit, divisor = UNITS[source_unit]
    ours = median(samples["minik8s"]) / divisor
    row = [f"{number(ours)} {unit}"]
    if "Kubernetes" in samples:
        reference = median(samples["Kubernetes"]) / divisor
        row += [f"{number(reference)} {unit}", number(reference / ours)]
    return row


def number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def print_table(header: list[str], rows: list[list[str]]) -> None:
    print("|", " | ".join(header), "|")
    print("|---" * len(header) + "|")
    for row in rows:
        print("|", " | ".join(row), "|")
    print()


if __name__ == "__main__":
    main()
