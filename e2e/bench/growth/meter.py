"""Measures all other processes of this PID namespace: servers, agents, commands, and whatever those start."""

import os
import resource
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from .checks import wait_until

SAMPLE_SECONDS = 0.005
# The processes are idle if they use at most this share of a core for this long.
IDLE_SHARE = 0.08
IDLE_SECONDS = 0.3
BYTES_PER_BLOCK = 512


@dataclass
class Peak:
    value: int = 0


@contextmanager
def peak_of(sample: Callable[[], int]) -> Iterator[Peak]:
    """Samples a value while the block runs. The kernel keeps no peak of anonymous memory."""
    peak = Peak(sample())
    done = threading.Event()

    def run() -> None:
        while not done.wait(SAMPLE_SECONDS):
            peak.value = max(peak.value, sample())

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield peak
    finally:
        done.set()
        thread.join()


def cpu_seconds() -> float:
    """Includes processes that have ended, whose time the kernel adds to their parent's."""
    ticks = sum(int(field) for stat in read_all("stat") for field in stat_fields(stat)[11:15])
    ended = resource.getrusage(resource.RUSAGE_CHILDREN)
    return ticks / os.sysconf("SC_CLK_TCK") + ended.ru_utime + ended.ru_stime


def written_bytes() -> int:
    """Returns the bytes that were written to disks, counted likewise."""
    counters = (dict(line.split(": ") for line in io.splitlines()) for io in read_all("io"))
    ended = resource.getrusage(resource.RUSAGE_CHILDREN)
    return sum(int(counter["write_bytes"]) for counter in counters) + ended.ru_oublock * BYTES_PER_BLOCK


def wait_until_idle() -> None:
    def is_idle() -> bool:
        before = cpu_seconds()
        time.sleep(IDLE_SECONDS)
        if cpu_seconds() - before > IDLE_SHARE * IDLE_SECONDS:
            return False
        # A thread that waits for a busy machine's CPU or disk uses no time either.
        return not any(stat_fields(stat)[0] in "RD" for stat in read_all("task/*/stat"))

    wait_until("the cluster is idle", is_idle)


def read_all(pattern: str) -> Iterator[str]:
    for pid in os.listdir("/proc"):
        if pid.isdigit() and int(pid) != os.getpid():
            with suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # It has just ended.
                yield from [path.read_text() for path in Path("/proc", pid).glob(pattern)]


def stat_fields(stat: str) -> list[str]:
    """Returns the fields of proc_pid_stat(5) from the state on."""
    return stat.rpartition(")")[2].split()
