"""The invariant: what reaches a backend through our ingress also reaches it through the judge. Pure."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from urllib.parse import quote, unquote

from http1 import Headers
from spellings import FORGED, PROXY_HEADERS
from tables import ROLE_HEADER, USER_HEADER


@dataclass(frozen=True)
class Refused:
    # The proxy's own status, or `closed`.
    status: str


@dataclass(frozen=True)
class Served:
    """The request that a backend got."""

    service: str
    target: str
    headers: Headers

    @property
    def path(self) -> str:
        return self.target.partition("?")[0]

    def values(self, name: str) -> set[str]:
        """CGI gives a backend the same variable for `X-Role` and `X_Role`."""
        return {value for key, value in self.headers if key.lower().replace("_", "-") == name.lower()}


type Outcome = Refused | Served


def decode(path: str) -> str:
    return unquote(path, "latin-1")


def clean(path: str) -> str:
    """Merges slashes, and removes dot segments."""
    segments: list[str] = []
    for segment in path.split("/"):
        if segment == "..":
            del segments[-1:]
        elif segment not in ("", "."):
            segments.append(segment)
    return "/" + "/".join(segments) + ("/" if segments and path.endswith(("/", "/.", "/..")) else "")


def remove_dots(path: str) -> str:
    """Cleans a path, and keeps the escapes of other characters."""
    return clean(re.sub("(?i)%2e", ".", path))


def plain_spelling(path: str) -> str:
    return quote(clean(decode(path)), "/;=", "latin-1")


# How each kind of backend finds the resource for a path.
RESOLVERS: dict[str, Callable[[str], str]] = {
    "a file server": lambda path: clean(decode(path)),
    "a servlet container": lambda path: clean(decode(re.sub(";[^/]*", "", path))),
    "a server on Windows": lambda path: clean(decode(path).replace("\\", "/")),
    "a router that keeps %2F": lambda path: decode(remove_dots(path)),
}


def difference(ours: Served, judge: Outcome) -> str | None:
    if isinstance(judge, Refused):
        return "the judge refuses it"
    if ours.service != judge.service:
        return "the judge sends it to another backend"
    for backend, resolve in RESOLVERS.items():
        # nginx routes by the plain spelling, but passes on the client's.
        if resolve(ours.path) not in (resolve(judge.path), resolve(plain_spelling(judge.path))):
            return f"{backend} resolves it to {resolve(ours.path)!r}, not {resolve(judge.path)!r}"
    for name in [*PROXY_HEADERS, ROLE_HEADER, USER_HEADER]:
        if is_forged(ours, name) and not is_forged(judge, name):
            return f"the client's {name} reaches the backend"
    for name in (ROLE_HEADER, USER_HEADER):
        # If two settings give a header a value, nginx sends both.
        values = judge.values(name) - {FORGED}
        if values and values.isdisjoint(ours.values(name)):
            return f"the backend does not get the {name} that the settings give it"
    return None


def is_forged(request: Served, name: str) -> bool:
    return any(FORGED in value for value in request.values(name))
