"""Conditions that end a job when they do not hold."""

import http.client
import time
from collections.abc import Callable

# Far more than an idle machine needs, so that a busy one does not fail the run.
TIMEOUT_SECONDS = 300
POLL_SECONDS = 0.1


class Failure(Exception):
    pass


def require(condition: object, problem: str) -> None:
    if not condition:
        raise Failure(problem)


def wait_until(what: str, condition: Callable[[], object]) -> None:
    """Retries while the condition is false, or cannot reach its server."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    last_error = ""
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except (OSError, http.client.HTTPException) as error:
            last_error = f": {error}"
        time.sleep(POLL_SECONDS)
    raise Failure(f"timed out waiting until {what}{last_error}")
