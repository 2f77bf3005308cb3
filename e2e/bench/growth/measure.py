"""Runs one row at one size under isolated.sh, and prints its cost as JSON.

usage: measure.py MINIK8S LOGS ROW SIZE
"""

import json
import sys
from pathlib import Path

from .checks import require
from .cluster import Cluster
from .table import ROWS


def main() -> None:
    binary, logs, name, size = sys.argv[1:]
    row = next(row for row in ROWS if row.name == name)
    cluster = Cluster(Path(binary), Path(logs))
    try:
        row.job(cluster, int(size))
    finally:
        # A kill is the cause of whatever else has failed.
        for host in cluster.hosts:
            host.check_memory()
    require(cluster.cost, "the job has measured nothing")
    print(json.dumps(cluster.cost))


if __name__ == "__main__":
    main()
