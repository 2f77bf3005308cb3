"""The files that must repeat the Kubernetes version, or a number that follows from it."""

import re
from pathlib import Path

from .release import ROOT, Release, StepError, run

# Kubernetes' own go.mod requires its staging modules at this version, and replaces them.
PLACEHOLDER_VERSION = "v0.0.0"
# containerd chooses its own versions of Kubernetes' modules.
UNPINNED = "e2e/reference/runtime"


def tracked(pattern: str) -> list[Path]:
    return [ROOT / name for name in run("git", "ls-files", pattern, f":!{UNPINNED}").splitlines()]


def pin_go_mod(text: str, release: Release) -> str:
    """Sets the versions of Kubernetes' modules, and the list of replaced modules if there is one."""
    for module in ["kubernetes", *release.staging_modules]:
        requirement = rf"(\sk8s\.io/{module}) (?!{PLACEHOLDER_VERSION}\s)v\S+"
        text = re.sub(requirement, rf"\1 {release.module_version(module)}", text)
    replacements = "".join(
        f"\tk8s.io/{module} => k8s.io/{module} {release.module_version(module)}\n" for module in release.staging_modules
    )
    return re.sub(r"(\tk8s\.io/\S+ => k8s\.io/.*\n)+", replacements, text)


def numbers(release: Release) -> dict[Path, bytes]:
    conformance = release.directory("kubernetes") / "test/conformance/testdata/conformance.yaml"
    pins = [
        ("lib/api/src/lib.rs", r'(?<="v1\.)\d+(?=\.0\+minik8s)', release.minor),
        ("apiserver/src/tests.rs", r'(?<=\(Some\("1"\), Some\(")\d+', release.minor),
        ("e2e/conformance/run.sh", r"(?<=CONFORMANCE_TESTS=)\d+", str(conformance.read_text().count("- testname:"))),
        ("e2e/differential/api/kubectl.txt", r"(?<=Server Version\.\*1\.)\d+", release.minor),
    ]
    files = {}
    for name, pattern, value in pins:
        text, count = re.subn(pattern, value, (ROOT / name).read_text())
        if count == 0:
            raise StepError(f"nothing in {name} matches {pattern}: update {__file__}")
        files[ROOT / name] = text.encode()
    return files


def files(release: Release) -> dict[Path, bytes]:
    return numbers(release) | {path: pin_go_mod(path.read_text(), release).encode() for path in tracked("*/go.mod")}


def untidy_modules(release: Release) -> list[Path]:
    """Returns the Go modules whose checksums are those of another release."""
    untidy = []
    for path in tracked("*/go.sum"):
        sums = set(re.findall(r"^k8s\.io/(\S+) (v[^/ ]+) ", path.read_text(), re.MULTILINE))
        used = {module for module, _ in sums} & {"kubernetes", *release.staging_modules}
        if any((module, release.module_version(module)) not in sums for module in used):
            untidy.append(path.parent)
    return untidy


def tidy(release: Release) -> None:
    for directory in untidy_modules(release):
        run("go", "mod", "tidy", cwd=directory)


def check_sums(release: Release) -> None:
    if untidy := untidy_modules(release):
        raise StepError("stale: " + ", ".join(f"{directory.relative_to(ROOT)}/go.sum" for directory in untidy))


def check_crate(release: Release) -> None:
    """The crate k8s-openapi follows Kubernetes with a delay, so a maintainer chooses its version."""
    outdated = re.compile(rf'^k8s-openapi = .*"v1_(?!{release.minor}")', re.MULTILINE)
    names = [str(path.relative_to(ROOT)) for path in tracked("*Cargo.toml") if outdated.search(path.read_text())]
    if names:
        raise StepError(f"use a version of k8s-openapi with the feature v1_{release.minor} in {', '.join(names)}")
