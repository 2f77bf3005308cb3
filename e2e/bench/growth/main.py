"""Runs the rows of table.py at two sizes, prints a Markdown table, and fails on growth that a row does not expect."""

import argparse
import json
import shutil
import subprocess
import sys
import time
from pathlib import Path

from .checks import Failure
from .cost import SCALE, Cost, factors, is_explained
from .hosts import MIB
from .table import ROWS, Row

COLUMNS = {"row": 25, "usual size": 28, "CPU, s": 26, "memory, MiB": 24, "written, MiB": 24, "store, MiB": 20, "s": 3}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("minik8s", type=Path)
    parser.add_argument("logs", type=Path)
    parser.add_argument("patterns", nargs="*", help="run only the rows with one of these in their name")
    arguments = parser.parse_args()
    for pattern in arguments.patterns:
        if not any(pattern in row.name for row in ROWS):
            parser.error(f"no row has {pattern} in its name; the rows are: {' '.join(row.name for row in ROWS)}")
    rows = [row for row in ROWS if any(pattern in row.name for pattern in arguments.patterns or [""])]

    print_line(list(COLUMNS))
    print_line(["-" * width for width in COLUMNS.values()])
    failed = [row.name for row in rows if not check(row, arguments.minik8s.resolve(), arguments.logs.resolve())]
    if failed:
        sys.exit(f"\nFAILED: see {arguments.logs}, and repeat with: make growth ARGS='{' '.join(failed)}'")
    print(f"\nall {len(rows)} rows grow as expected")


def check(row: Row, binary: Path, logs: Path) -> bool:
    """Prints a row, and returns whether it passes."""
    started = time.monotonic()
    title = [row.name, f"{row.size:,} {row.unit}"]
    try:
        usual = measure(row, row.size, binary, logs)
        larger = measure(row, row.size * SCALE, binary, logs)
    except Failure as failure:
        print_line([*title, f"FAILED {failure}"])
        return False
    cells = []
    passes = True
    columns = zip(format_cost(usual), format_cost(larger), factors(usual, larger), row.expected(), strict=True)
    for before, after, factor, expected in columns:
        is_ok = is_explained(factor, expected)
        passes &= is_ok
        cells.append(f"{before} > {after}: {factor:.1f}/{expected}{'' if is_ok else ' FAILED'}")
    print_line([*title, *cells, f"{time.monotonic() - started:.0f}"])
    return passes


def measure(row: Row, size: int, binary: Path, all_logs: Path) -> Cost:
    logs = all_logs / row.name / str(size)
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    isolated = Path(__file__).with_name("isolated.sh")
    command = [isolated, "-m", "e2e.bench.growth.measure", binary, logs, row.name, str(size)]
    result = subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False)
    (logs / "job.log").write_text(result.stderr)
    if result.returncode != 0:
        last_line = result.stderr.strip().rpartition("\n")[2]
        raise Failure(f"at {size:,}: {last_line.removeprefix('e2e.bench.growth.checks.Failure: ')}")
    return Cost(*json.loads(result.stdout))


def format_cost(cost: Cost) -> list[str]:
    return [f"{cost.cpu:.2f}", *(f"{size / MIB:.0f}" for size in (cost.memory, cost.written, cost.files))]


def print_line(cells: list[str]) -> None:
    print("|", " | ".join(cell.ljust(width) for cell, width in zip(cells, COLUMNS.values(), strict=False)), "|")


if __name__ == "__main__":
    main()
