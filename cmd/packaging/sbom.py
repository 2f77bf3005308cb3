#!/usr/bin/env python3
"""Writes the CycloneDX bill of materials and the licence notices of one architecture.

usage: sbom.py VERSION ARCH BINARY IMAGE-ROOT DIR

The components come from the lock files and from this machine's packages, so the binary must have been built here.
"""

import hashlib
import html
import json
import os
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.parse import quote

REPOSITORY = Path(__file__).resolve().parents[2]
# dist.mk prepares these two.
NPM_ROOT = REPOSITORY / "target/dist/npm"
CROSS_SECCOMP_ROOT = REPOSITORY / "target/tools/libseccomp-arm64"

MACHINES = {"amd64": "x86_64", "arm64": "aarch64"}
LICENSE_FILE = re.compile(r"(licen[cs]e|copying|copyright|notice)(?!.*\.(rs|m?js|map|ts)$)", re.IGNORECASE)
# It is a dependency of the console, but not part of the bundle.
BUNDLER = re.compile(r"esbuild|@esbuild/.*")
# For crates that compile a C library: its name, licence and licence file. Its version follows the crate's, after a "+".
VENDORED_LIBRARIES = {
    "tikv-jemalloc-sys": ("jemalloc", "BSD-2-Clause", "jemalloc/COPYING"),
    "zstd-sys": ("zstd", "BSD-3-Clause", "zstd/LICENSE"),
}
NOTICES_HEADER = """\
minik8s {version} is licensed under the Apache License 2.0. Its binary includes the components below.

The source code of each is available under its name and version: from crates.io (pkg:cargo, which includes jemalloc and
zstd), npm (pkg:npm), Debian 12 (pkg:deb), or the Rust and Kubernetes projects. glibc and libseccomp are linked
statically under the LGPL 2.1: to link minik8s with other versions of them, build it from its source code.

The packages of the container image have their notices in its /usr/share/doc.
"""


@dataclass
class Component:
    name: str
    version: str
    purl: str
    # An SPDX expression. Debian's packages, and a few crates, have only texts.
    license: str | None = None
    notices: list[str] = field(default_factory=list)
    sha256: str | None = None

    def to_cyclonedx(self, kind: str = "library") -> dict[str, Any]:
        entry: dict[str, Any] = {"type": kind, "name": self.name, "version": self.version}
        entry |= {"bom-ref": self.purl, "purl": self.purl}
        if self.license:
            entry["licenses"] = [{"expression": self.license}]
        if self.sha256:
            entry["hashes"] = [{"alg": "SHA-256", "content": self.sha256}]
        return entry


def main() -> None:
    if len(sys.argv) != 6:
        sys.exit(__doc__)
    version, arch, binary, image_root, out = sys.argv[1:]
    content = Path(binary).read_bytes()
    digest = hashlib.sha256(content).hexdigest()
    product = Component("minik8s", version, purl("generic", "minik8s", version), "Apache-2.0", sha256=digest)
    linked = [*crates(arch), *npm_packages(), *system_libraries(arch), rust_library(content), kubernetes()]
    for component in linked:
        if not component.notices:
            sys.exit(f"error: found no licence text for {component.purl}")
    created = datetime.fromtimestamp(int(os.environ["SOURCE_DATE_EPOCH"]), UTC)
    bom = bill_of_materials(product, linked, debian_packages(Path(image_root)), created)
    Path(out, f"minik8s-sbom-{arch}.cdx.json").write_text(json.dumps(bom, indent=2) + "\n")
    Path(out, f"minik8s-notices-{arch}.txt").write_text(render_notices(version, linked), encoding="utf-8")


def bill_of_materials(
    product: Component, linked: list[Component], image_packages: list[Component], created: datetime
) -> dict[str, Any]:
    image = Component("minik8s-image", product.version, purl("generic", "minik8s-image", product.version))
    return {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"timestamp": created.isoformat(), "component": product.to_cyclonedx("application")},
        "components": [
            *(component.to_cyclonedx() for component in linked),
            # Without it, scanners such as Trivy skip the Debian packages, which include the static glibc.
            {"type": "operating-system", "name": "debian", "version": "12", "bom-ref": "debian-12"},
            image.to_cyclonedx("container"),
            *(package.to_cyclonedx() | {"scope": "optional"} for package in image_packages),
        ],
        "dependencies": [
            {"ref": product.purl, "dependsOn": [component.purl for component in linked]},
            {"ref": image.purl, "dependsOn": [component.purl for component in [product, *image_packages]]},
        ],
    }


def render_notices(version: str, components: list[Component]) -> str:
    """Lists each text once, below the components that have it."""
    users: dict[str, list[str]] = {}
    for component in components:
        for text in dict.fromkeys(component.notices):
            users.setdefault(text, []).append(f"{component.purl} ({component.license or 'see the text'})")
    sections = ["\n".join(["=" * 80, *names, "-" * 80, text, ""]) for text, names in users.items()]
    return "\n".join([NOTICES_HEADER.format(version=version), *sections])


def crates(arch: str) -> Iterator[Component]:
    target = f"{MACHINES[arch]}-unknown-linux-gnu"
    # `cargo metadata` alone would add what the features of tests and build scripts pull in.
    selection = ["--package=minik8s", f"--target={target}", "--edges=normal,no-proc-macro"]
    tree = run("cargo", "tree", "--locked", "--prefix=none", *selection)
    linked = set(re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE))
    metadata = json.loads(run("cargo", "metadata", "--locked", "--format-version=1", f"--filter-platform={target}"))
    packages = {(package["name"], package["version"]): package for package in metadata["packages"]}
    lock = tomllib.loads(read(REPOSITORY / "Cargo.lock"))
    checksums = {(package["name"], package["version"]): package.get("checksum") for package in lock["package"]}
    for name, version in sorted(linked):
        package = packages[name, version]
        if package["id"] in metadata["workspace_members"]:
            continue
        directory = Path(package["manifest_path"]).parent
        # Old crates write "MIT/Apache-2.0".
        expression = re.sub(r"\s*/\s*", " OR ", package["license"] or "")
        notices = license_texts(directory.rglob("*")) or standard_texts(expression, package["authors"])
        yield Component(name, version, purl("cargo", name, version), expression, notices, checksums[name, version])
        if name in VENDORED_LIBRARIES:
            library, expression, file = VENDORED_LIBRARIES[name]
            release = re.findall(r"\+\D*([\d.]+)", version)[0]
            yield Component(library, release, purl("generic", library, release), expression, [read(directory / file)])


def npm_packages() -> Iterator[Component]:
    for path, package in json.loads(read(NPM_ROOT / "package-lock.json"))["packages"].items():
        name = path.rpartition("node_modules/")[2]
        if name and not package.get("dev") and not BUNDLER.fullmatch(name):
            version = package["version"]
            notices = license_texts((NPM_ROOT / path).iterdir())
            yield Component(name, version, purl("npm", name, version), package.get("license"), notices)


def system_libraries(arch: str) -> Iterator[Component]:
    host = Path("/")
    is_native = run("dpkg", "--print-architecture") == arch
    suffix = f":{arch}" if is_native else f"-{arch}-cross"
    gcc = run(f"{MACHINES[arch]}-linux-gnu-gcc", "-dumpversion")
    for root, name, expression, full_text in [
        (host, f"libc6-dev{suffix}", "LGPL-2.1-or-later", "LGPL-2.1"),
        (host, f"libgcc-{gcc}-dev{suffix}", "GPL-3.0-or-later WITH GCC-exception-3.1", "GPL-3"),
        (host if is_native else CROSS_SECCOMP_ROOT, f"libseccomp-dev:{arch}", "LGPL-2.1-only", "LGPL-2.1"),
    ]:
        [package] = debian_packages(root, name)
        package.license = expression
        package.notices = [
            read(root / "usr/share/doc" / package.name / "copyright"),
            read(host / "usr/share/common-licenses" / full_text),
        ]
        yield package


def debian_packages(root: Path, *names: str) -> list[Component]:
    """Lists all packages below the root, unless some are named."""
    fields = "${Package} ${Version} ${Architecture} ${source:Package}\n"
    rows = run("dpkg-query", f"--admindir={root.resolve()}/var/lib/dpkg", f"--showformat={fields}", "--show", *names)
    if not rows:
        sys.exit(f"error: {root} has no list of its packages: delete it, and run `make dist` again")
    return [
        Component(name, version, f"{purl('deb/debian', name, version)}?arch={arch}&distro=debian-12&upstream={source}")
        for name, version, arch, source in map(str.split, rows.splitlines())
    ]


def rust_library(binary: bytes) -> Component:
    # The cross-compiler may be another version than the one on the PATH.
    match = re.search(rb"rustc version ([\d.]+)", binary)
    if not match:
        sys.exit("error: the binary does not name its compiler: keep its section .comment")
    version = match[1].decode()
    text = html.unescape(re.sub(r"<[^>]*>", "", read(rust_documents() / "COPYRIGHT-library.html")))
    notice = re.sub(r"\n\s*\n", "\n\n", text).strip()
    return Component("rust-std", version, purl("generic", "rust-std", version), "MIT OR Apache-2.0", [notice])


def kubernetes() -> Component:
    """Not a pkg:golang, for which scanners would report the vulnerabilities of code that the binary lacks."""
    name = "kubernetes-api-definitions"
    version = read(REPOSITORY / "lib/api/data/kubernetes-version")
    notices = ["Copyright The Kubernetes Authors.", read(REPOSITORY / "LICENSE")]
    return Component(name, version, purl("generic", name, version), "Apache-2.0", notices)


def license_texts(files: Iterable[Path]) -> list[str]:
    return [read(file) for file in sorted(files) if LICENSE_FILE.match(file.name) and file.is_file()]


def standard_texts(expression: str, authors: list[str]) -> list[str]:
    """For a crate that names its licence, but was published without the text."""
    files = [rust_documents() / f"licenses/{name}.txt" for name in re.findall(r"[\w.-]+", expression)]
    holders = ", ".join(authors) or "the authors of the crate"
    return [read(file).replace("<year> <copyright holders>", holders) for file in files if file.exists()]


def rust_documents() -> Path:
    return Path(run("rustc", "--print=sysroot"), "share/doc/rust")


def purl(kind: str, name: str, version: str) -> str:
    return f"pkg:{kind}/{quote(name)}@{quote(version, safe=':')}"


def read(file: Path) -> str:
    return file.read_text(encoding="utf-8", errors="replace").strip()


def run(*command: str) -> str:
    return subprocess.check_output(command, cwd=REPOSITORY, encoding="utf-8").strip()


if __name__ == "__main__":
    try:
        main()
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"error: cannot write the bill of materials: {error}")
