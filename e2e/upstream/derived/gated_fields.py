"""Compares the fields and enum values behind disabled feature gates with those that minik8s treats as such.

Names have the form `core.PodSpec.schedulingGroup`, with the package names of fields.txt.
"""

import re
from collections.abc import Iterator
from pathlib import Path

from .source import DeriveError, Source, is_stable

FIELDS = "lib/api/data/fields.txt"
RULES = "lib/kinds/data/rules.txt"
EXCEPTIONS = "e2e/upstream/gated_fields.txt"

# The defaults of the gates that tags name, but Kubernetes' feature list does not.
UNLISTED_GATES = {
    "CSIStorageCapacity": True,  # Graduated and removed.
    "PodCertificateProjection": True,  # The real gate is PodCertificateRequest.
}

GATE_TAG = re.compile(r'\+(?:k8s:)?featureGate="?([\w,]+)|\+k8s:ifDisabled\("?(\w+)"?\)=\+k8s:forbidden')
TYPE = re.compile(r"type (\w+) ")
FIELD = re.compile(r'json:"(\w+)')
ENUM_VALUE = re.compile(r'\w+\s+(\w+)\s+= "([^"]+)"')


def check(root: Path, source: Source, gates: dict[str, bool]) -> list[str]:
    """Returns one instruction for each mismatch."""
    gates = UNLISTED_GATES | gates
    tagged = list(all_tags(root, source))
    disabled = {name: gate for name, gate in tagged if gates.get(gate) is False}
    exceptions = parse_exceptions((root / EXCEPTIONS).read_text())
    problems = compare(disabled, marked_off((root / RULES).read_text()), exceptions)
    for gate in sorted({gate for _, gate in tagged} - gates.keys()):
        problems.append(f"a tag names the unknown gate {gate}: add it to UNLISTED_GATES in gated_fields.py")
    for name, handler in exceptions.items():
        if handler not in ("untagged", "none") and not (root / handler).is_file():
            problems.append(f"{name}: {handler} does not exist: correct {EXCEPTIONS}")
    return problems


def compare(disabled: dict[str, str], off: set[str], exceptions: dict[str, str]) -> list[str]:
    untagged = {name for name, handler in exceptions.items() if handler == "untagged"}
    handled = exceptions.keys() - untagged
    problems = []
    for name in sorted(disabled.keys() - off - handled):
        problems.append(f"{name}: {disabled[name]} is disabled: mark it `off` in {RULES}, or list it in {EXCEPTIONS}")
    for name in sorted((off | handled) - disabled.keys() - untagged):
        entry = f"`off` mark in {RULES}" if name in off else f"line in {EXCEPTIONS}"
        problems.append(f"{name} is behind no disabled gate: implement it if it exists, and remove its {entry}")
    for name in sorted((untagged - off) | (untagged & disabled.keys()) | (handled & off)):
        problems.append(f"{name} is no longer an exception: remove its line in {EXCEPTIONS}")
    return problems


def all_tags(root: Path, source: Source) -> Iterator[tuple[str, str]]:
    packages = re.findall(r"^@ (\S+) (io\.k8s\.\S+) (\S+)", (root / FIELDS).read_text(), re.MULTILINE)
    for package, openapi_name, api_version in packages:
        # The types of other versions are reachable only through a gated field.
        if not is_stable(api_version):
            continue
        directory = source.package(openapi_name)
        paths = sorted(directory.glob("*types*.go"))
        if not paths:
            raise DeriveError(f"{directory}: found no types.go: add {openapi_name} to MOVED_PACKAGES in source.py")
        for path in paths:
            for name, gate in tags(path.read_text()):
                yield f"{package}.{name}", gate


def tags(go_source: str) -> Iterator[tuple[str, str]]:
    """Yields the name of each tagged declaration with each of its gates."""
    type_name = ""
    gates: list[str] = []
    for line in filter(None, map(str.strip, go_source.splitlines())):
        if line.startswith("//"):
            if tag := GATE_TAG.search(line):
                gates.extend((tag[1] or tag[2]).split(","))
            continue
        if declaration := TYPE.match(line):
            name = type_name = declaration[1]
        elif field := FIELD.search(line):
            name = f"{type_name}.{field[1]}"
        elif value := ENUM_VALUE.search(line):
            name = f"{value[1]}.{value[2]}"
        else:
            # An embedded struct or an untyped constant.
            name = line.removeprefix("const ").split()[0]
        for gate in gates:
            yield name, gate
        gates = []


def marked_off(rules: str) -> set[str]:
    names = set()
    type_name = ""
    for first, *rest in rows(rules):
        if first == "=":
            type_name = rest[0]
        elif "off" in rest:
            names.add(f"{type_name}.{first}")
    return names


def parse_exceptions(text: str) -> dict[str, str]:
    exceptions = {}
    for row in rows(text):
        if len(row) != 2:
            raise DeriveError(f"{EXCEPTIONS}: expected NAME HANDLER, found `{' '.join(row)}`")
        name, handler = row
        exceptions[name] = handler
    return exceptions


def rows(text: str) -> list[list[str]]:
    return [line.split() for line in text.splitlines() if line.strip() and not line.startswith("#")]
