"""Steady requests through the ingress."""

import http.client
import itertools
import threading
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Self

# The node of ../cluster.sh.
INGRESS_ADDRESS = "10.78.0.1"
REQUESTS_PER_SECOND = 3
# The doctor calls a request unanswered after 10 seconds.
TIMEOUT_SECONDS = 12
# What crawlers and browsers ask of any site. Their responses never count as failures.
STRAY_PATHS = ("/favicon.ico", "/wp-login.php", "/.env")


@dataclass(frozen=True)
class Response:
    path: str
    # None if no response arrived.
    status: int | None
    body: str
    started_at: float
    ended_at: float

    @property
    def failed(self) -> bool:
        return self.status != http.HTTPStatus.OK and self.path not in STRAY_PATHS


class Traffic:
    """Requests the paths in turn. Like separate visitors, no request waits for an earlier one."""

    def __init__(self, host: str) -> None:
        self.host = host
        self.paths: Sequence[str] = ()
        self.responses: list[Response] = []
        self.stopped = threading.Event()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()

    def start(self, paths: Sequence[str]) -> None:
        self.paths = paths
        threading.Thread(target=self.send_until_stopped, daemon=True).start()

    def since(self, start: float) -> list[Response]:
        return [response for response in self.responses if response.ended_at >= start]

    def last(self, path: str, count: int) -> list[Response]:
        return [response for response in self.responses if response.path == path][-count:]

    def works(self, path: str, count: int = 3) -> bool:
        return sum(not response.failed for response in self.last(path, count)) == count

    def fails(self, path: str, count: int = 3) -> bool:
        return sum(response.failed for response in self.last(path, count)) == count

    def all_work(self) -> bool:
        return all(self.works(path) for path in self.paths if path not in STRAY_PATHS)

    def get(self, path: str) -> Response:
        started_at = time.monotonic()
        connection = http.client.HTTPConnection(INGRESS_ADDRESS, timeout=TIMEOUT_SECONDS)
        try:
            connection.request("GET", path, headers={"Host": self.host})
            response = connection.getresponse()
            body = response.read().decode(errors="replace")
            return Response(path, response.status, body, started_at, time.monotonic())
        except (OSError, http.client.HTTPException):
            return Response(path, None, "", started_at, time.monotonic())
        finally:
            connection.close()

    def send_until_stopped(self) -> None:
        for path in itertools.cycle(self.paths):
            threading.Thread(target=self.record, args=(path,), daemon=True).start()
            if self.stopped.wait(1 / REQUESTS_PER_SECOND):
                return

    def record(self, path: str) -> None:
        self.responses.append(self.get(path))


def summarize(responses: list[Response]) -> str:
    counts = Counter(f"{it.path} {it.status or 'no response'}" for it in responses if it.path not in STRAY_PATHS)
    return ", ".join(f"{outcome} ({count})" for outcome, count in sorted(counts.items())) or "no requests"
