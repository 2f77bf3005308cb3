"""Generates images, and pushes them to a registry."""

import functools
import gzip
import hashlib
import json
import platform
import subprocess
import tarfile
import urllib.request
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any, Literal

Json = dict[str, Any]

REGISTRY = "http://10.77.0.9:5000"
OCI = "application/vnd.oci.image."
NATIVE, FOREIGN = ("amd64", "arm64") if platform.machine() == "x86_64" else ("arm64", "amd64")
PASSWD = b"root:x:0:0::/root:/bin/sh\napp:x:1000:1001::/home/app:/bin/sh\nnobody:x:65534:65534::/nonexistent:/bin/sh\n"
GROUP = b"root:x:0:\nwheel:x:10:root\nstaff:x:50:app,nobody\napp:x:1001:\n"


def entry(name: str, data: bytes = b"", form: Literal[1, 2] = tarfile.PAX_FORMAT, **fields: object) -> bytes:
    info = tarfile.TarInfo(name)
    for key, value in {"size": len(data), "mode": 0o755, "mtime": 1_000_000, **fields}.items():
        setattr(info, key, value)
    return info.tobuf(form) + data + bytes(-len(data) % tarfile.BLOCKSIZE)


def directory(name: str, mode: int = 0o755, uid: int = 0) -> bytes:
    return entry(name, type=tarfile.DIRTYPE, mode=mode, uid=uid)


def symlink(name: str, target: str) -> bytes:
    return entry(name, type=tarfile.SYMTYPE, linkname=target)


def hard_link(name: str, target: str) -> bytes:
    return entry(name, type=tarfile.LNKTYPE, linkname=target)


def overwrite_header(member: bytes, offset: int, text: bytes) -> bytes:
    header = bytearray(member[: tarfile.BLOCKSIZE])
    header[offset : offset + len(text)] = text
    header[148:156] = b" " * 8
    header[148:156] = b"%06o\0 " % sum(header)
    return bytes(header) + member[tarfile.BLOCKSIZE :]


# Each is a layer on top of base_layer().
SHAPES = {
    "empty": b"",
    "whiteout": entry("x/.wh.old") + entry("x/.wh.never-existed"),
    "opaque": directory("x/dir") + entry("x/dir/.wh..wh..opq") + entry("x/dir/new", b"1"),
    "whiteout-then-directory": entry("x/.wh.again") + directory("x/again") + entry("x/again/new"),
    "implicit-parents": entry("x/private/a/b", b"1"),
    "replaced-types": entry("x/was-dir", b"1") + directory("x/was-file"),
    "replaced-in-layer": directory("x/twice") + entry("x/twice/f") + entry("x/twice", b"22"),
    "links": entry("x/a", b"1") + hard_link("x/b", "x/a") + symlink("x/c", "/nowhere") + hard_link("x/d", "x/c"),
    "absolute": directory("/x/abs") + entry("/x/abs/f") + hard_link("/x/abs/g", "/x/abs/f"),
    "dots": entry("./x/./dot") + entry("x/dir/../dot-dot"),
    "root-mode": directory("./", 0o775, 1000),
    "blank-owner": overwrite_header(entry("x/blank-owner", b"1"), 108, bytes(16)),
    "blank-numbers": overwrite_header(entry("x/blank-numbers"), 100, b" " * 48),
    "old-directory": entry("x/slash/", type=tarfile.AREGTYPE) + entry("x/slash/f"),
    "long-names": entry("x/" + "p" * 200) + entry("x/" + "g" * 200, form=tarfile.GNU_FORMAT) + entry("x/größe"),
    "owners": entry("x/pax", uid=3_000_000) + entry("x/gnu", form=tarfile.GNU_FORMAT, gid=3_000_000),
    "modes": entry("x/setuid", mode=0o6755, uid=1000) + entry("x/none", mode=0) + directory("x/sticky", 0o3777),
    "times": entry("x/fraction", mtime=1234567890.25) + entry("x/pax-time", pax_headers={"mtime": "2000000"}),
    "devices": entry("x/null", type=tarfile.CHRTYPE, mode=0o666, devmajor=1, devminor=3)
    + entry("x/fifo", type=tarfile.FIFOTYPE),
    "device-0-0": entry("x/zero-char", type=tarfile.CHRTYPE) + entry("x/zero-block", type=tarfile.BLKTYPE),
    "linked-etc": symlink("etc/resolv.conf", "../run/resolv.conf") + symlink("etc/mtab", "/proc/mounts"),
    "linked-run": directory("run") + directory("var") + symlink("var/run", "/run"),
    "no-group-file": entry("etc/.wh.group"),
}
SETTINGS: dict[str, list[object]] = {
    "User": ["app", "1000", "1234", "app:staff", "1000:50", "1234:1234", "0:50", "nobody", "root", "unknown"],
    "WorkingDir": ["/x", "/new/dir", "/data", "/data/new", "/x/private"],
    "StopSignal": ["SIGQUIT", "INT", "10", "SIGRTMIN+3"],
    "Env": [None, ["PATH=/bin", "A=b=c", "EMPTY="], ["HOME=/x", "HOSTNAME=image", "TERM=dumb"], ["A=1", "A=2"]],
    "Volumes": [
        {path: {} for path in paths}
        for paths in (["/data"], ["/absent/volume"], ["/data/", "/data/sub"], ["data"], ["/to-data"], ["/x"], ["/v/0"])
    ],
    "Cmd": [None, ["two words", ""]],
}


@functools.cache
def base_layer() -> bytes:
    applets = set(subprocess.check_output(["/bin/busybox", "--list"], text=True).split()) - {"busybox"}
    dirs = ["bin", "etc", "root", "x", "x/dir", "x/again", "x/was-dir"]
    files = ["x/old", "x/dir/old", "x/again/old", "x/was-dir/old", "x/was-file", "data/sub/file"]
    members = [directory(name) for name in dirs]
    members += [directory("tmp", 0o1777), directory("x/private", 0o700, 1000)]
    members += [directory("data", 0o2775, 1000), directory("data/sub"), symlink("to-data", "data")]
    members += [entry(name, b"old") for name in files] + [hard_link("data/sub/link", "data/sub/file")]
    members += [entry("etc/passwd", PASSWD, mode=0o644), entry("etc/group", GROUP, mode=0o644)]
    members += [entry("bin/busybox", Path("/bin/busybox").read_bytes())]
    members += [entry("bin/probe", Path(__file__).with_name("probe.sh").read_bytes())]
    return b"".join(members + [symlink(f"bin/{name}", "busybox") for name in sorted(applets)])


@dataclass
class Image:
    repository: str
    tag: str
    config: Json
    shapes: list[str] = field(default_factory=list)
    architecture: str = NATIVE
    has_index: bool = False

    @staticmethod
    def generate(seed: int) -> "Image":
        rng = Random(f"image {seed}")
        config = {key: rng.choice(values) for key, values in SETTINGS.items() if rng.random() < 0.4}
        config |= {"Entrypoint": ["/bin/probe"], "Labels": {"seed": str(seed)}}
        image = Image("library/generated", str(seed), config, rng.choices(list(SHAPES), k=rng.randrange(4)))
        image.has_index = rng.random() < 0.5
        if rng.random() < 0.1:
            image.architecture = FOREIGN
        return image

    def push(self) -> None:
        layers = [base_layer()] + [SHAPES[name] for name in self.shapes]
        pushed = [push_layer(self.repository, layer) for layer in layers]
        rootfs = {"type": "layers", "diff_ids": [diff_id for _, diff_id in pushed]}
        config = {"architecture": self.architecture, "os": "linux", "config": self.config, "rootfs": rootfs}
        described = push_blob(self.repository, "config.v1+json", json.dumps(config).encode())
        manifest = self.push_manifest("manifest", {"config": described, "layers": [layer for layer, _ in pushed]})
        if self.has_index:
            native = manifest | {"platform": {"os": "linux", "architecture": NATIVE}}
            self.push_manifest("index", {"manifests": [native]})

    def push_manifest(self, kind: str, fields: Json) -> Json:
        media_type = f"{OCI}{kind}.v1+json"
        data = json.dumps({"schemaVersion": 2, "mediaType": media_type} | fields).encode()
        upload("PUT", f"{REGISTRY}/v2/{self.repository}/manifests/{self.tag}", data, media_type)
        return {"mediaType": media_type, "digest": digest(data), "size": len(data)}


@functools.cache
def push_layer(repository: str, members: bytes) -> tuple[Json, str]:
    """Returns its descriptor and its diff ID."""
    archive = members + bytes(2 * tarfile.BLOCKSIZE)
    return push_blob(repository, "layer.v1.tar+gzip", gzip.compress(archive, 1, mtime=0)), digest(archive)


def push_blob(repository: str, kind: str, data: bytes) -> Json:
    location = upload("POST", f"{REGISTRY}/v2/{repository}/blobs/uploads/", b"")
    upload("PUT", f"{location}&digest={digest(data)}", data)
    return {"mediaType": OCI + kind, "digest": digest(data), "size": len(data)}


def upload(method: str, url: str, data: bytes, media_type: str = "application/octet-stream") -> str:
    with urllib.request.urlopen(urllib.request.Request(url, data, {"Content-Type": media_type}, method=method)) as reply:
        return str(reply.headers["Location"])


def digest(data: bytes) -> str:
    return "sha256:" + hashlib.sha256(data).hexdigest()
