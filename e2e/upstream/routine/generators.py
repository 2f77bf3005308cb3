"""Generators that need only Kubernetes' Go modules. Each returns the content of its files."""

import json
import re
import shutil
import tempfile
from pathlib import Path

from .release import ROOT, Release, StepError, run

TESTDATA = ROOT / "lib/api/testdata"
API_MODULES = ["api", "apimachinery", "apiextensions-apiserver", "kube-aggregator"]


def go_run(release: Release, program: Path, modules: list[str], *arguments: str | Path) -> bytes:
    """Runs a program in a temporary module that requires this release."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        shutil.copy(program / "main.go", directory)
        requirements = "".join(f"require k8s.io/{module} {release.module_version(module)}\n" for module in modules)
        (directory / "go.mod").write_text(f"module generator\ngo {release.go_version}\n{requirements}")
        run("go", "mod", "download", *(f"k8s.io/{module}" for module in modules), cwd=directory)
        return run("go", "run", "-mod=mod", "main.go", *arguments, cwd=directory).encode()


def fields(release: Release) -> dict[Path, bytes]:
    table = go_run(release, ROOT / "lib/api/data/fields", API_MODULES)
    # A package that has moved leaves only aliases behind, which the generator skips.
    if empty := re.findall(r"^@ (\S+) .*\n(?!=)", table.decode(), re.MULTILINE):
        raise StepError(f"no types in {', '.join(empty)}: update lib/api/data/fields/main.go and {__file__}")
    path = ROOT / "lib/api/data/fields.txt"
    own_packages = re.search(rb"^@ \S+ (?!io\.k8s\.).*", path.read_bytes(), re.MULTILINE | re.DOTALL)
    return {path: table + (own_packages[0] if own_packages else b"")}


def operations(release: Release) -> dict[Path, bytes]:
    """Lists the operations of the stable API versions."""
    paths = json.loads((release.directory("kubernetes") / "api/openapi-spec/swagger.json").read_text())["paths"]
    lines = []
    for path, item in sorted(paths.items()):
        is_unstable_group = re.fullmatch(r"/apis/[^/]+/", path) and f"{path}v1/" not in paths
        # Kubernetes serves /logs only on request.
        if is_unstable_group or re.search(r"/v\d+(alpha|beta)|^/logs/", path):
            continue
        lines.append(f"{path}\n")
        lines.extend(f" {method} {item[method]['operationId']}\n" for method in sorted(item) if method != "parameters")
    return {ROOT / "lib/kinds/testdata/openapi/operations.txt": "".join(lines).encode()}


def formats(release: Release) -> dict[Path, bytes]:
    cases = TESTDATA / "formats.json"
    output = go_run(release, TESTDATA / "formats", ["kube-openapi", "utils"], cases)
    return {} if json.loads(output) == json.loads(cases.read_bytes()) else {cases: output}


def patch(release: Release) -> dict[Path, bytes]:
    cases = TESTDATA / "patch/strategic.json"
    return {cases: go_run(release, TESTDATA / "patch/generate", API_MODULES, cases)}


def protobuf(release: Release) -> dict[Path, bytes]:
    """The generator covers every kind, and the repository keeps a sample."""
    kept = [path for path in (TESTDATA / "protobuf").iterdir() if path.is_file()]
    with tempfile.TemporaryDirectory() as output:
        go_run(release, TESTDATA / "protobuf/generate", [*API_MODULES, "client-go"], output)
        if removed := [str(path) for path in kept if not Path(output, path.name).exists()]:
            raise StepError(f"Kubernetes {release.version} has no kind for {', '.join(removed)}: delete them")
        return {path: Path(output, path.name).read_bytes() for path in kept}
