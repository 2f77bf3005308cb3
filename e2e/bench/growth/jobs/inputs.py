"""Jobs on the files that users give to commands: image archives, and files that must be refused."""

import os

from .. import images
from ..checks import require
from ..cluster import SERVER_MEMORY_MIB, Cluster
from ..hosts import MIB

REFUSED = (1, 2)
MAX_ERROR_BYTES = 10_000


def image_layers(cluster: Cluster, count: int) -> None:
    """Each layer has a hundred directories, which it names only in the paths of its files."""
    layers = [{f"opt/package-{layer}/module-{index}/index.js": b"" for index in range(100)} for layer in range(count)]
    import_image(cluster, layers)


def image_size(cluster: Cluster, mib: int) -> None:
    import_image(cluster, [{"model.bin": os.urandom(mib * MIB)}])


def import_image(cluster: Cluster, layers: list[images.Files]) -> None:
    host = cluster.boot("server", SERVER_MEMORY_MIB)
    images.write_image(cluster.dir / "image.tar", layers)
    with cluster.measure():
        host.run("image", "import", "--local", cluster.dir / "image.tar")


def wrong_file(cluster: Cluster, mib: int) -> None:
    """A disk image is given as a snapshot, a passphrase and a configuration."""
    host = cluster.boot("server", SERVER_MEMORY_MIB)
    path = cluster.dir / "disk.img"
    with path.open("wb") as file:
        file.truncate(mib * MIB)
    with cluster.measure():
        host.run("snapshot", "restore", path, exit_codes=REFUSED)
        host.run("backup", "ls", "--repository", cluster.dir / "none", "--passphrase-file", path, exit_codes=REFUSED)
        host.run("server", "--config", path, exit_codes=REFUSED)


def config_documents(cluster: Cluster, count: int) -> None:
    refuse_config(cluster, "---\ntls-san: [a, b, c, d]\n" * count)


def config_keys(cluster: Cluster, count: int) -> None:
    refuse_config(cluster, "".join(f"unknown-{index}: true\n" for index in range(count)))


def refuse_config(cluster: Cluster, text: str) -> None:
    host = cluster.boot("server", SERVER_MEMORY_MIB)
    (cluster.dir / "config.yaml").write_text(text)
    with cluster.measure():
        error = host.run("server", "--config", cluster.dir / "config.yaml", exit_codes=REFUSED)
    require(len(error) <= MAX_ERROR_BYTES, f"the error has {len(error):,} bytes")
