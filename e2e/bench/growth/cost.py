"""What a job costs, and how much more it may cost at the larger size."""

from enum import IntEnum
from typing import NamedTuple

SCALE = 10
# A factor may be this many times the expected one.
TOLERANCE = 2


class Growth(IntEnum):
    """The factor that a job explains."""

    CONSTANT = 1
    LINEAR = SCALE


class Cost(NamedTuple):
    cpu: float
    """Seconds."""
    memory: float
    """The bytes by which anonymous memory rose at its peak."""
    written: float
    """Bytes written to disks."""
    files: float
    """The bytes by which the store's files grew."""


# Smaller figures count as these, since timers and buffers that fill up decide them.
NOISE_FLOOR = Cost(cpu=0.2, memory=16 << 20, written=2 << 20, files=32 << 20)


def factors(usual: Cost, larger: Cost) -> list[float]:
    columns = zip(usual, larger, NOISE_FLOOR, strict=True)
    return [max(after, floor) / max(before, floor) for before, after, floor in columns]


def is_explained(factor: float, expected: Growth) -> bool:
    return factor <= expected * TOLERANCE
