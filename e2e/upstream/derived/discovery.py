"""Derives the resources that apiserver/src/tests/discovery.rs expects."""

import json

from .source import DeriveError, Source, is_stable

HEADER = """\
# The resources of Kubernetes' stable API versions, from api/discovery. Kubernetes records that with all gates on.
# API-VERSION RESOURCE FIELD=VALUES...
"""
FIELDS = ("kind", "namespaced", "verbs", "shortNames", "categories")


def render(source: Source) -> str:
    directory = source.directory / "api/discovery"
    lines = []
    for path in directory.glob("*.json"):
        document = json.loads(path.read_text())
        if document["kind"] != "APIResourceList" or not is_stable(document["groupVersion"]):
            continue
        for resource in document["resources"]:
            fields = " ".join(f"{field}={values(resource[field])}" for field in FIELDS if field in resource)
            lines.append(f"{document['groupVersion']} {resource['name']} {fields}\n")
    if not lines:
        raise DeriveError(f"{directory}: found no APIResourceList")
    return HEADER + "".join(sorted(lines))


def values(value: str | bool | list[str]) -> str:
    if isinstance(value, list):
        return ",".join(value)
    return value if isinstance(value, str) else json.dumps(value)
