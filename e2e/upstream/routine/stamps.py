"""Stamps for data that is too slow to derive in CI: a hash of the upstream sources that it was derived from."""

import hashlib

from .release import ROOT, Release, StepError

FILE = ROOT / "e2e/upstream/stamps.txt"
HEADER = "# Written by update.py: a step, the release that it last ran with, and a hash of that release's sources.\n"

TYPES = ["api", "apimachinery/pkg", "apiextensions-apiserver/pkg/apis"]
# The code that decodes, defaults, admits, validates and prints an object.
REQUEST_PATH = [
    *TYPES,
    *(f"kubernetes/pkg/{name}" for name in ["api", "apis", "features", "kubeapiserver", "printers", "registry"]),
    *(f"apiserver/pkg/{name}" for name in ["admission", "cel", "endpoints", "features", "registry"]),
    "kubernetes/plugin/pkg/admission",
    "apiextensions-apiserver/pkg",
    "kube-aggregator/pkg/apis",
    "kube-aggregator/pkg/registry",
    "pod-security-admission/admission",
    "pod-security-admission/policy",
]
SOURCES = {
    "formats": ["kube-openapi/pkg/validation/strfmt", "utils/net"],
    "patch": TYPES,
    "protobuf": TYPES,
    "golden": REQUEST_PATH,
    "responses": REQUEST_PATH,
}


def source_hash(release: Release, step: str) -> str:
    # Go's standard library decides what is a valid URL or email address.
    digest = hashlib.sha256(release.go_version.encode())
    for path in SOURCES[step]:
        files = release.sources(path)
        if not files:
            raise StepError(f"Kubernetes {release.version} has no {path}: update {__file__}")
        for name, file in sorted(files.items()):
            digest.update(name.encode() + hashlib.sha256(file.read_bytes()).digest())
    return digest.hexdigest()


def read() -> dict[str, str]:
    """Returns each step's line."""
    return {line.split()[0]: line for line in FILE.read_text().splitlines() if line and not line.startswith("#")}


def is_current(release: Release, step: str) -> bool:
    return read().get(step, "").endswith(source_hash(release, step))


def write(release: Release, step: str) -> None:
    lines = read() | {step: f"{step} {release.version} {source_hash(release, step)}"}
    FILE.write_text(HEADER + "".join(f"{line}\n" for line in sorted(lines.values())))
