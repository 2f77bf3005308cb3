"""A Kubernetes release, and its sources as Go modules."""

import functools
import json
import os
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
VERSION_FILE = "lib/api/data/kubernetes-version"


class StepError(Exception):
    """A failure whose message says all that the user needs."""


def run(*command: str | Path, cwd: Path = ROOT) -> str:
    """Returns a command's output."""
    environment = os.environ | {"CGO_ENABLED": "0"}
    result = subprocess.run(command, cwd=cwd, env=environment, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        lines = (result.stdout + result.stderr).splitlines()
        output = "\n".join(line for line in lines if not line.startswith("go: downloading"))
        raise StepError(f"`{' '.join(map(str, command))}` failed in {cwd}:\n{output}")
    return result.stdout


@functools.cache
def download(module: str) -> Path:
    """Returns the directory of MODULE@VERSION in Go's module cache."""
    command = ["go", "mod", "download", "-json", module]
    result = subprocess.run(command, cwd="/", capture_output=True, text=True, check=False)
    report = json.loads(result.stdout or "{}")
    if "Dir" not in report:
        reason = report.get("Error", result.stderr)
        hint = "; raise GO_VERSION in .ci/tools" if "requires go" in reason else ""
        raise StepError(f"cannot download {module}: {reason}{hint}")
    return Path(report["Dir"])


@dataclass(frozen=True)
class Release:
    """Modules are named without `k8s.io/`, and a source path starts with its module: `apiserver/pkg/cel`."""

    version: str

    def __post_init__(self) -> None:
        if not re.fullmatch(r"v1\.\d+\.\d+(-(alpha|beta|rc)\.\d+)?", self.version):
            raise StepError(f"{self.version!r} is not a Kubernetes version: use v1.MINOR.PATCH or v1.MINOR.0-rc.N")

    @property
    def minor(self) -> str:
        return self.version.split(".")[1]

    @functools.cached_property
    def go_mod(self) -> str:
        return (self.directory("kubernetes") / "go.mod").read_text()

    @property
    def go_version(self) -> str:
        return next(line.split()[1] for line in self.go_mod.splitlines() if line.startswith("go "))

    @functools.cached_property
    def staging_modules(self) -> list[str]:
        """The modules that are released together with Kubernetes."""
        return re.findall(r"k8s\.io/(\S+) => \./staging/", self.go_mod)

    def module_version(self, module: str) -> str:
        if module == "kubernetes":
            return self.version
        if module in self.staging_modules:
            return "v0" + self.version.removeprefix("v1")
        requirement = re.search(rf"\tk8s\.io/{re.escape(module)} (v\S+)", self.go_mod)
        if not requirement:
            raise StepError(f"Kubernetes {self.version} has no module k8s.io/{module}")
        return requirement[1]

    def directory(self, module: str) -> Path:
        return download(f"k8s.io/{module}@{self.module_version(module)}")

    def sources(self, path: str) -> dict[str, Path]:
        """Returns the Go files at or below a source path, without tests, by their source paths."""
        module, _, relative = path.partition("/")
        if f"k8s.io/{module}" not in self.go_mod.split():
            return {}
        directory = self.directory(module)
        start = directory / relative
        files = [start] if start.is_file() else start.rglob("*.go")
        named = {f"{module}/{file.relative_to(directory)}": file for file in files}
        return {name: file for name, file in named.items() if not re.search(r"_test\.go$|testing/|/testdata/", name)}
