"""Prints the table of clients.sh from the output of `load replay`.

usage: clients_table.py MINIK8S MINIK8S_WITH_A_TENTH [KUBERNETES]
"""

import json
import sys
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import unquote_plus

REQUIRED_RATIO = 5
COLUMNS = ["command", "request", "minik8s, ms", "Kubernetes, ms", "ratio", "growth", "first, ms", "response, kB"]


@dataclass
class Result:
    """One request on one server. CPU times are in nanoseconds."""

    command: str
    request: str
    needs: str
    bytes: int
    first_cpu: int
    cpu: int


def main() -> None:
    ours, tenth, *reference = (read(Path(name)) for name in sys.argv[1:])
    rows = [row(result, tenth[i], reference[0][i] if reference else None) for i, result in enumerate(ours)]
    for cells in [COLUMNS, ["---"] * len(COLUMNS), *rows]:
        print("|", " | ".join(cells), "|")
    print("\nTimes are the server's CPU. Growth compares minik8s with itself at a tenth of the objects.")
    print("A pair is minik8s / Kubernetes. Only one pod and one node have metrics, so those rows are lower bounds.")


def read(path: Path) -> list[Result]:
    return [Result(**json.loads(line)) for line in path.read_text().splitlines()]


def row(ours: Result, tenth: Result, theirs: Result | None) -> list[str]:
    measured = [ours]
    if theirs is None:
        comparison = ["-", "-"]
    elif theirs.needs:
        comparison = [f"no {theirs.needs}", "-"]
    else:
        measured.append(theirs)
        ratio = theirs.cpu / ours.cpu
        text = f"**{ratio:.1f} (under {REQUIRED_RATIO})**" if ratio < REQUIRED_RATIO else f"{ratio:.1f}"
        comparison = [f"{theirs.cpu / 1e6:.3f}", text]
    return [
        ours.command,
        f"`{unquote_plus(ours.request)}`",
        f"{ours.cpu / 1e6:.3f}",
        *comparison,
        f"{ours.cpu / tenth.cpu:.1f}",
        " / ".join(f"{result.first_cpu / 1e6:.1f}" for result in measured),
        " / ".join(f"{result.bytes / 1e3:.1f}" for result in measured),
    ]


if __name__ == "__main__":
    main()
