#!/usr/bin/env python3
"""Adds an image, with one layer for each directory, to an OCI layout. The layout's names.txt lists its images."""

import argparse
import gzip
import hashlib
import io
import json
import platform
import tarfile
from pathlib import Path

MEDIA_TYPE = "application/vnd.oci.image"
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
SEARCH_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def digest(data: bytes) -> str:
    return "sha256:" + hashlib.sha256(data).hexdigest()


def archive(root: Path) -> bytes:
    """Returns a reproducible archive of a directory, so that images share layers by digest."""

    def normalize(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.uid = entry.gid = entry.mtime = 0
        entry.uname = entry.gname = ""
        return entry

    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        tar.add(root, arcname=".", filter=normalize)
    return buffer.getvalue()


def add_blob(layout: Path, kind: str, data: bytes) -> dict[str, object]:
    """Stores a blob and returns its descriptor."""
    name = digest(data)
    path = layout / "blobs" / name.replace(":", "/")
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(data)
    return {"mediaType": f"{MEDIA_TYPE}.{kind}", "digest": name, "size": len(data)}


def add_manifest(layout: Path, roots: list[Path], settings: dict[str, object]) -> dict[str, object]:
    """Stores an image's layers, configuration and manifest, and returns the manifest's descriptor."""
    archives = [archive(root) for root in roots]
    config = {
        "architecture": ARCHITECTURES[platform.machine()],
        "os": "linux",
        "config": settings,
        "rootfs": {"type": "layers", "diff_ids": [digest(data) for data in archives]},
    }
    manifest = {
        "schemaVersion": 2,
        "mediaType": f"{MEDIA_TYPE}.manifest.v1+json",
        "config": add_blob(layout, "config.v1+json", json.dumps(config).encode()),
        "layers": [add_blob(layout, "layer.v1.tar+gzip", gzip.compress(data, 1, mtime=0)) for data in archives],
    }
    return add_blob(layout, "manifest.v1+json", json.dumps(manifest).encode())


def add_names(layout: Path, manifest: dict[str, object], names: list[str]) -> None:
    index = layout / "index.json"
    manifests = json.loads(index.read_text())["manifests"] if index.exists() else []
    manifests += [{**manifest, "annotations": {"org.opencontainers.image.ref.name": name}} for name in names]
    index.write_text(json.dumps({"schemaVersion": 2, "manifests": manifests}))
    (layout / "oci-layout").write_text(json.dumps({"imageLayoutVersion": "1.0.0"}))
    with (layout / "names.txt").open("a") as listing:
        listing.writelines(f"{name}\n" for name in names)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("layout", type=Path)
    parser.add_argument("names", nargs="+", metavar="NAME:TAG")
    parser.add_argument("--layers", nargs="+", type=Path, required=True, metavar="DIR", help="lowest first")
    parser.add_argument("--entrypoint", metavar="PATH")
    parser.add_argument("--user")
    parser.add_argument("--env", action="append", default=[], metavar="NAME=VALUE")
    parser.add_argument("--workdir", metavar="DIR")
    parser.add_argument("--cmd", nargs=argparse.REMAINDER, default=[], help="takes the remaining arguments")
    args = parser.parse_args()

    if not any(variable.startswith("PATH=") for variable in args.env):
        args.env.append(f"PATH={SEARCH_PATH}")
    settings: dict[str, object] = {"Cmd": args.cmd, "Env": args.env}
    if args.workdir:
        settings["WorkingDir"] = args.workdir
    if args.entrypoint:
        settings["Entrypoint"] = [args.entrypoint]
    if args.user:
        settings["User"] = args.user
    add_names(args.layout, add_manifest(args.layout, args.layers, settings), args.names)


if __name__ == "__main__":
    main()
