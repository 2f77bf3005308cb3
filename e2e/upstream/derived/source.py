"""Reads one release of Kubernetes from Go's module cache."""

import functools
import json
import re
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped, unused-ignore]

# Go packages that moved but kept their OpenAPI name: the first minor release, and the new path below k8s.io.
MOVED_PACKAGES = {
    "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1": (38, "apiextensions-api/pkg/apis/apiextensions/v1"),
}


class DeriveError(Exception):
    """An input is missing, or has a form that a generator does not understand."""


class Source:
    """The module k8s.io/kubernetes, and the staging modules of the same release."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory.resolve()
        version = re.fullmatch(r"kubernetes@v1\.((\d+)\..+)", self.directory.name)
        if not version:
            raise DeriveError(f"{directory}: expected the Dir of `go mod download -json k8s.io/kubernetes@VERSION`")
        self.minor = int(version[2])
        self.staging_version = f"v0.{version[1]}"

    def read_yaml(self, name: str) -> Any:
        return yaml.safe_load((self.directory / name).read_text())

    def package(self, openapi_name: str) -> Path:
        """Returns the directory of a Go package such as `io.k8s.api.core.v1`."""
        module, *path = openapi_name.removeprefix("io.k8s.").split(".")
        if openapi_name in MOVED_PACKAGES:
            since, new_path = MOVED_PACKAGES[openapi_name]
            if self.minor >= since:
                module, *path = new_path.split("/")
        directory = self.directory.with_name(f"{module}@{self.staging_version}")
        download(directory)
        return directory.joinpath(*path)


def is_stable(api_version: str) -> bool:
    """Kubernetes enables only stable API versions by default."""
    return re.fullmatch(r"(.+/)?v\d+", api_version) is not None


@functools.cache
def download(destination: Path) -> None:
    """Fills a k8s.io module's directory in the module cache."""
    module = f"k8s.io/{destination.name}"
    command = ["go", "mod", "download", "-json", module]
    # Outside any module, so that no go.sum changes.
    with tempfile.TemporaryDirectory() as directory:
        result = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    # Go also fails after it has verified and unpacked a module that it is too old to compile. Nothing is compiled here.
    if "Sum" not in json.loads(result.stdout or "{}") or not destination.is_dir():
        raise DeriveError(f"cannot download {module} to {destination}: {result.stderr}{result.stdout}")
