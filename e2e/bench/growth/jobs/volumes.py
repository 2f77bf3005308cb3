"""Jobs on a local volume with each kind of content."""

import os
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from .. import objects
from ..api import Api, path_of
from ..checks import require, wait_until
from ..cluster import Cluster, Server
from ..hosts import MIB, Host
from . import store

CLAIM = "data"


@dataclass(frozen=True)
class Content:
    write: Callable[[Path, int], None]

    def back_up(self, cluster: Cluster, size: int) -> None:
        server, _ = self._server_with_volume(cluster, size)
        with cluster.measure():
            server.host.run("backup", "create", *cluster.repository)

    def restore(self, cluster: Cluster, size: int) -> None:
        server, volume = self._server_with_volume(cluster, size)
        server.host.run("backup", "create", *cluster.repository)
        with cluster.measure():
            claim = ["--namespace", "default", "--claim", CLAIM, "--to-claim", "copy"]
            server.host.run("backup", "restore", *claim, *cluster.repository)
        copy = volume.with_name(volume_name(server.api, "copy"))
        require(inventory(copy) == inventory(volume), "the restored volume differs")

    def move(self, cluster: Cluster, size: int) -> None:
        server, volume = self._server_with_volume(cluster, size)
        target = cluster.add_agent(server, host="node-2")
        before = inventory(volume)
        with cluster.measure():
            server.host.run("volume", "move", f"default/{CLAIM}", "--to", target.name)
        require(inventory(volume_path(target, volume.name)) == before, "the moved volume differs")

    def _server_with_volume(self, cluster: Cluster, size: int) -> tuple[Server, Path]:
        server = cluster.add_server()
        volume = add_volume(server.api, cluster.add_agent(server))
        self.write(volume, size)
        return server, volume


def write_files(volume: Path, count: int) -> None:
    """Writes them into one directory, as a cache or a mail spool does. Most are empty, which keeps the row short."""
    for index in range(count):
        (volume / f"message-{index:08}").write_bytes(b"" if index % 10 else os.urandom(100))


def write_hard_links(volume: Path, count: int) -> None:
    """Writes generations of a hundred files, as `rsync --link-dest` does."""
    for index in range(count):
        generation, name = divmod(index, 100)
        path = volume / str(generation) / str(name)
        path.parent.mkdir(exist_ok=True)
        if generation == 0:
            path.write_bytes(os.urandom(64 << 10))
        else:
            path.hardlink_to(volume / "0" / str(name))


def write_sparse_file(volume: Path, mib: int) -> None:
    """Writes a disk image with the same data at any size."""
    extents = 16
    with (volume / "disk.img").open("wb") as file:
        for index in range(extents):
            file.seek(index * mib * MIB // extents)
            file.write(os.urandom(64 << 10))
        file.truncate(mib * MIB)


def write_large_file(volume: Path, mib: int) -> None:
    with (volume / "database").open("wb") as file:
        file.writelines(os.urandom(MIB) for _ in range(mib))


FILES = Content(write_files)
HARD_LINKS = Content(write_hard_links)
SPARSE_FILE = Content(write_sparse_file)
LARGE_FILE = Content(write_large_file)


def many_backups(cluster: Cluster, count: int) -> None:
    """One more backup goes into a repository, which is then listed."""
    server = cluster.add_server()
    volume = add_volume(server.api, cluster.add_agent(server))
    write_files(volume, 500)
    for index in range(count):
        (volume / f"day-{index}").write_bytes(os.urandom(256 << 10))
        server.host.run("backup", "create", *cluster.repository)
    with cluster.measure():
        server.host.run("backup", "create", *cluster.repository)
        listed = server.host.run("backup", "ls", *cluster.repository)
    require(len(listed.splitlines()) > count, "the list lacks backups")


def dev_save(cluster: Cluster, secrets: int) -> None:
    """The development cluster has large Secrets, and a volume with thirty files for each."""
    host = cluster.boot("server")
    host.start("dev")
    kubeconfig = host.data_dir / "kubeconfig.yaml"
    wait_until("the cluster is ready", lambda: Api(host.address, kubeconfig.read_text()).items("/api/v1/nodes"))
    api = Api(host.address, kubeconfig.read_text())
    store.LARGE.fill(api, secrets)
    write_files(add_volume(api, host), 30 * secrets)
    with cluster.measure():
        host.run("dev", "save", cluster.dir / "saved.tar")


def add_volume(api: Api, node: Host) -> Path:
    """Creates a claim on a node, as the scheduler would for a pod, and returns its directory."""
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    claim = objects.new("v1", "PersistentVolumeClaim", CLAIM, "default", spec=spec)
    api.create(objects.with_metadata(claim, annotations={"volume.kubernetes.io/selected-node": node.name}))
    volume = volume_path(node, volume_name(api, CLAIM))
    wait_until("the node has the volume", volume.is_dir)
    return volume


def volume_name(api: Api, claim: str) -> str:
    path = path_of(objects.new("v1", "PersistentVolumeClaim", claim, "default"))
    wait_until(f"the claim {claim} is bound", lambda: api.get(path)["spec"].get("volumeName"))
    return str(api.get(path)["spec"]["volumeName"])


def volume_path(node: Host, name: str) -> Path:
    return node.data_dir / "agent/storage" / name


def inventory(volume: Path) -> dict[Path, tuple[int, int]]:
    """Returns the size and the number of links of each file."""
    files = ((path, path.stat()) for path in volume.rglob("*") if path.is_file())
    return {path.relative_to(volume): (stat.st_size, stat.st_nlink) for path, stat in files}
