"""Image archives in the format of `docker save`."""

import hashlib
import io
import json
import platform
import shutil
import tarfile
from pathlib import Path

from .checks import Failure
from .objects import IMAGE

type Files = dict[str, bytes]

ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}


def write_busybox(path: Path) -> None:
    program = shutil.which("busybox")
    if program is None:
        raise Failure("busybox is not on the PATH")
    write_image(path, [{"busybox": Path(program).read_bytes(), "www/index.html": b"welcome\n"}])


def write_image(path: Path, layers: list[Files]) -> None:
    """Writes IMAGE. Its layers have no entries for directories."""
    blobs = {hashlib.sha256(blob).hexdigest(): blob for blob in map(tar, layers)}
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{digest}" for digest in blobs]}
    config = {"os": "linux", "architecture": ARCHITECTURES[platform.machine()], "rootfs": rootfs}
    manifest = [{"RepoTags": [IMAGE], "Config": "config.json", "Layers": list(blobs)}]
    documents = {"manifest.json": json.dumps(manifest).encode(), "config.json": json.dumps(config).encode()}
    path.write_bytes(tar(blobs | documents))


def tar(files: Files) -> bytes:
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w") as archive:
        for name, content in files.items():
            header = tarfile.TarInfo(name)
            header.mode = 0o755
            header.size = len(content)
            archive.addfile(header, io.BytesIO(content))
    return output.getvalue()
