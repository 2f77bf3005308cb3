"""Builds the image for pull.sh from a sample of this machine's files, and prints its size.

usage: pull_image.py DIR SIZE_MB     DIR becomes an OCI layout with one image, which unpacks to about SIZE_MB
"""

import gzip
import hashlib
import io
import itertools
import json
import os
import random
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple

SOURCES = ("/usr/bin", "/usr/include", "/usr/lib", "/usr/sbin", "/usr/share")
# Each layer's share of the image. As in real images, a few layers hold most of it.
LAYER_PERCENTAGES = (15, 4, 1, 12, 1, 2, 20, 1, 3, 1, 8, 2, 1, 5, 1, 14, 2, 1, 5, 1)
# The default of Docker and BuildKit.
GZIP_LEVEL = 6
MB = 1_000_000


class Layer(NamedTuple):
    descriptor: dict[str, object]
    diff_id: str
    compressed_bytes: int
    archive_bytes: int


def main() -> None:
    layout, size = Path(sys.argv[1]), int(sys.argv[2]) * MB
    (layout / "blobs/sha256").mkdir(parents=True)
    files = source_files()
    contents = [take(files, size * percentage // 100) for percentage in LAYER_PERCENTAGES]
    busybox = Path(shutil.which("busybox") or sys.exit("busybox is not installed")).resolve()
    contents[0].append(busybox)
    with ProcessPoolExecutor() as pool:
        layers = list(pool.map(partial(write_layer, layout), contents))
    write_image(layout, layers, [str(busybox), "true"])
    print(
        f"{sum(layer.archive_bytes for layer in layers) // MB} MB",
        f"({sum(layer.compressed_bytes for layer in layers) // MB} MB compressed),",
        f"{sum(map(len, contents))} files in {len(layers)} layers",
    )


def source_files() -> Iterator[Path]:
    """Yields regular files without end, directory by directory, in a shuffled but repeatable order."""
    directories = sorted((parent, sorted(names)) for source in SOURCES for parent, _, names in os.walk(source))
    random.Random(0).shuffle(directories)
    paths = (Path(parent, name) for parent, names in itertools.cycle(directories) for name in names)
    return (path for path in paths if not path.is_symlink() and path.is_file())


def take(files: Iterator[Path], remaining: int) -> list[Path]:
    """Takes files until they fill `remaining` bytes of an archive, skipping those that do not fit."""
    taken = []
    while remaining > tarfile.RECORDSIZE:
        path = next(files)
        size = tarfile.BLOCKSIZE + path.stat().st_size
        if size <= remaining:
            taken.append(path)
            remaining -= size
    return taken


def write_layer(layout: Path, files: list[Path]) -> Layer:
    buffer = io.BytesIO()
    directories = {parent for path in files for parent in path.parents[:-1]}
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.GNU_FORMAT) as tar:
        for path in sorted(directories.union(files)):
            tar.add(path, recursive=False)
    archive = buffer.getvalue()
    compressed = gzip.compress(archive, GZIP_LEVEL, mtime=0)
    return Layer(write_blob(layout, "layer.v1.tar+gzip", compressed), digest(archive), len(compressed), len(archive))


def write_image(layout: Path, layers: list[Layer], command: list[str]) -> None:
    config = {
        "architecture": subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip(),
        "os": "linux",
        "config": {"Cmd": command},
        "rootfs": {"type": "layers", "diff_ids": [layer.diff_id for layer in layers]},
    }
    manifest = {
        "schemaVersion": 2,
        "config": write_blob(layout, "config.v1+json", json.dumps(config).encode()),
        "layers": [layer.descriptor for layer in layers],
    }
    index = {"schemaVersion": 2, "manifests": [write_blob(layout, "manifest.v1+json", json.dumps(manifest).encode())]}
    (layout / "index.json").write_text(json.dumps(index))
    (layout / "oci-layout").write_text(json.dumps({"imageLayoutVersion": "1.0.0"}))


def write_blob(layout: Path, media_type: str, content: bytes) -> dict[str, object]:
    """Stores a blob and returns its descriptor."""
    name = digest(content)
    (layout / "blobs" / name.replace(":", "/")).write_bytes(content)
    return {"mediaType": f"application/vnd.oci.image.{media_type}", "digest": name, "size": len(content)}


def digest(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


if __name__ == "__main__":
    main()
