"""Prints the medians of node.sh's runs as Markdown tables.

usage: report.py PODS MINIK8S-RUNS [REFERENCE-RUNS]     each file has the lines of measure.py
"""

import json
import sys
from pathlib import Path
from statistics import median
from typing import NamedTuple

from tables import number, print_table

Run = dict[str, dict[str, float]]


class Measure(NamedTuple):
    key: str
    title: str
    unit: str
    target_ratio: int


MEASURES = [
    Measure("empty_memory", "memory of an empty node", " MiB", target_ratio=8),
    Measure("full_memory", "memory with {pods} pods", " MiB", target_ratio=10),
    Measure("cpu", "CPU of the whole machine with {pods} pods", "% of a core", target_ratio=15),
    Measure("one_pod", "one pod, until Ready", " ms", target_ratio=20),
    Measure("all_pods", "{pods} pods with probes, until Ready", " s", target_ratio=20),
]
REFERENCE = "kubelet and containerd"


def main(pods: str, ours: list[Run], reference: list[Run] | None = None) -> None:
    rows = []
    for measure in MEASURES:
        our_median = median_of(ours, "totals", measure.key)
        row = [measure.title.format(pods=pods), number(our_median) + measure.unit]
        if reference:
            their_median = median_of(reference, "totals", measure.key)
            ratio = number(their_median / our_median) if our_median else "-"
            row += [number(their_median) + measure.unit, ratio, str(measure.target_ratio)]
        rows.append(row)
    print_table(["measure", "minik8s", *([REFERENCE, "ratio", "target"] if reference else [])], rows)
    print_breakdown("minik8s", ours)
    if reference:
        print_breakdown(REFERENCE, reference)


def print_breakdown(system: str, runs: list[Run]) -> None:
    columns = {"empty_memory": "MiB, empty", "full_memory": "MiB, full", "cpu": "% of a core, full"}
    kinds = sorted({kind for run in runs for column in columns for kind in run[column]})
    rows = [[kind, *(f"{median_of(runs, column, kind):.2f}" for column in columns)] for kind in kinds]
    rest = median(run["totals"]["cpu"] - sum(run["cpu"].values()) for run in runs)
    rows.append(["the rest: kernel threads, exited and unrelated processes", "", "", f"{rest:.2f}"])
    print_table([system, *columns.values()], rows)


def median_of(runs: list[Run], group: str, key: str) -> float:
    return median(run[group].get(key, 0) for run in runs)


def read_runs(file: str) -> list[Run]:
    return [json.loads(line) for line in Path(file).read_text().splitlines()]


if __name__ == "__main__":
    main(sys.argv[1], *map(read_runs, sys.argv[2:]))
