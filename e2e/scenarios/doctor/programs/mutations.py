"""Draws a change to one field. New values depend on the old one's form, and not on what they would cause."""

import base64
import json
import random
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from cluster import Object

Path = tuple[str | int, ...]

REMOVAL_SHARE = 0.2
# A small change, a generous one, and a slip of the unit.
FACTORS = (0.5, 2, 0.01)
# No LoadBalancer: it would take a port of the node from the other copies.
ENUMERATIONS = {
    "dnsPolicy": ("ClusterFirst", "ClusterFirstWithHostNet", "Default"),
    "imagePullPolicy": ("Always", "IfNotPresent", "Never"),
    "internalTrafficPolicy": ("Cluster", "Local"),
    "pathType": ("Exact", "ImplementationSpecific", "Prefix"),
    "policyTypes": ("Egress", "Ingress"),
    "protocol": ("TCP", "UDP"),
    "scheme": ("HTTP", "HTTPS"),
    "sessionAffinity": ("ClientIP", "None"),
    "terminationMessagePolicy": ("FallbackToLogsOnError", "File"),
    "type": ("ClusterIP", "NodePort"),
}


@dataclass(frozen=True)
class Change:
    kind: str
    name: str
    path: Path
    old: Any
    # None removes the field.
    new: Any

    def patch(self) -> list[Object]:
        pointer = "".join("/" + str(key).replace("~", "~0").replace("/", "~1") for key in self.path)
        if self.new is None:
            return [{"op": "remove", "path": pointer}]
        return [{"op": "replace", "path": pointer, "value": self.new}]

    def __str__(self) -> str:
        field = f"{self.kind}/{self.name} {'.'.join(map(str, self.path))}"
        if self.new is None:
            return f"{field} removed"
        old, new = self.old, self.new
        if isinstance(old, str) and "\n" in old:
            old = " ".join(line.strip() for line in self.old.splitlines() if line not in self.new.splitlines())
            new = " ".join(line.strip() for line in self.new.splitlines() if line not in self.old.splitlines())
        return f"{field} from {json.dumps(old)} to {json.dumps(new)}"


def draw(rng: random.Random, objects: list[Object]) -> Change:
    """The API server may reject the change, or default a removed field to its old value."""
    # Without these weights, the Deployments with their many defaults would get nearly all changes.
    (item,) = rng.choices(objects, [len(fields(it)) ** 0.5 for it in objects])
    removes = rng.random() < REMOVAL_SHARE
    path, old = rng.choice([it for it in fields(item) if is_candidate(*it, removes)])
    new: bool | int | str | None
    if removes:
        new = None
    elif item["kind"] == "Secret":
        new = base64.b64encode(change_text(rng, base64.b64decode(old).decode()).encode()).decode()
    else:
        new = change_value(rng, path, old, objects)
    return Change(item["kind"], item["metadata"]["name"], path, old, new)


def content(item: Object) -> Object:
    return {key: item[key] for key in ("spec", "data") if key in item}


def fields(item: Object) -> list[tuple[Path, Any]]:
    # The strategy stays Recreate.
    return [(path, value) for path, value in walk((), content(item)) if len(path) > 1 and path[1] != "strategy"]


def walk(path: Path, value: Any) -> Iterator[tuple[Path, Any]]:
    yield path, value
    if isinstance(value, dict):
        for key in sorted(value):
            yield from walk((*path, key), value[key])
    elif isinstance(value, list):
        for index, element in enumerate(value):
            yield from walk((*path, index), element)


def is_candidate(path: Path, value: Any, removes: bool) -> bool:
    if removes:
        # An Ingress without a host would get the requests of the other copies.
        return path[-1] != "host"
    return isinstance(value, bool | int | str)


def key_of(path: Path) -> str:
    return [key for key in path if isinstance(key, str)][-1]


def change_value(rng: random.Random, path: Path, old: bool | int | str, objects: list[Object]) -> bool | int | str:
    key = key_of(path)
    if isinstance(old, bool):
        return not old
    if key in ENUMERATIONS:
        return rng.choice([value for value in ENUMERATIONS[key] if value != old])
    # A value that the same field has elsewhere, as after copying from the wrong place.
    others = [value for item in objects for at, value in fields(item) if key_of(at) == key and type(value) is type(old)]
    others = [value for value in others if value != old]
    copied = rng.choice(others) if others else None
    changed = change_number(rng, old) if isinstance(old, int) else change_text(rng, old)
    return rng.choice([changed, changed, changed if copied is None else copied])


def change_number(rng: random.Random, old: int) -> int:
    return rng.choice([it for it in (old + 1, *(int(old * factor) for factor in FACTORS)) if it != old])


def change_text(rng: random.Random, old: str) -> str:
    if "\n" in old:
        return change_file(rng, old)
    if old in ("true", "false"):
        return "false" if old == "true" else "true"
    if quantity := re.fullmatch(r"(\D*)(\d+)([A-Za-z]*)", old):
        prefix, number, unit = quantity.groups()
        return f"{prefix}{change_number(rng, int(number))}{unit}"
    return rng.choice([old[:-1], f"{old}s", f"{old}-v2"])


def change_file(rng: random.Random, old: str) -> str:
    """Changes one word or number, or removes a line."""
    if rng.random() < REMOVAL_SHARE:
        lines = old.splitlines(keepends=True)
        del lines[rng.randrange(len(lines))]
        return "".join(lines)
    word = rng.choice(list(re.finditer(r"\w+", old)))
    return old[: word.start()] + change_text(rng, word[0]) + old[word.end() :]
