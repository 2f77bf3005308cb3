"""Servers and agents on hosts, and the measurement of a job on them."""

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from . import images, meter
from .api import PORT, Api
from .checks import require, wait_until
from .cost import Cost
from .hosts import Host, cluster_dir
from .objects import has_condition

# A server's buffers follow its memory. With this much, they are small beside the larger inputs.
SERVER_MEMORY_MIB = 512
# The memory that a server may use for each byte in its store.
STORE_MEMORY_RATIO = 1.25
PODS_PER_HOLLOW_NODE = 100


class Server:
    def __init__(self, host: Host, *flags: str | Path) -> None:
        self.host = host
        self.flags = list(flags)
        self.url = f"https://{host.address}:{PORT}"
        self.kubeconfig = host.data_dir / "kubeconfig.yaml"
        self.launch()
        self.wait_until_ready()

    def join_flags(self) -> list[str | Path]:
        return ["--join", self.url, "--token-file", self.host.data_dir / "server-token"]

    def launch(self) -> None:
        self.process = self.host.start("server", "--advertise-address", self.host.address, *self.flags)

    def check_running(self) -> None:
        self.host.check_memory()
        require(self.process.is_running(), f"the server has exited: see {self.host.log}")

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            self.check_running()
            self.api = Api(self.host.address, self.kubeconfig.read_text())
            return self.api.request("GET", "/readyz") == b"ok"

        wait_until(f"the server on {self.host.name} is ready", is_ready)

    def start(self) -> None:
        self.launch()
        self.wait_until_ready()

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        self.check_running()
        self.process.stop(how)

    def wait_for_nodes(self, count: int) -> None:
        def ready_nodes() -> int:
            return sum(has_condition(node, "Ready") for node in self.api.items("/api/v1/nodes"))

        wait_until(f"{count} nodes are Ready", lambda: ready_nodes() >= count)

    def wait_for_pods(self, count: int) -> None:
        def ready_pods() -> int:
            deployments = self.api.items("/apis/apps/v1/deployments")
            return sum(item["status"].get("readyReplicas", 0) for item in deployments)

        wait_until(f"{count} pods are Ready", lambda: ready_pods() >= count)

    def wait_for_scheduled_backup(self) -> None:
        def is_complete() -> bool:
            self.check_running()
            failures = self.api.metric("minik8s_backup_consecutive_failures")
            require(failures == 0, f"the scheduled backup has failed: see {self.host.log}")
            return self.api.metric("minik8s_backup_last_success_timestamp_seconds") > 0

        wait_until("the scheduled backup is complete", is_complete)


@dataclass
class Measurement:
    # A job that loads a store sets this. Its memory is then the whole peak, less what that store explains.
    store_bytes: int | None = None


class Cluster:
    def __init__(self, binary: Path, logs: Path) -> None:
        self.binary = binary
        self.logs = logs
        self.hosts: list[Host] = []
        self.cost: Cost | None = None
        self.dir = cluster_dir()
        self.passphrase = self.dir / "passphrase"
        self.passphrase.write_text("the passphrase of a test\n")
        self.repository: list[str | Path] = ["--repository", self.dir / "backups", "--passphrase-file", self.passphrase]
        self.schedule: list[str | Path] = ["--backup-repository", self.dir / "backups"]
        self.schedule += ["--backup-passphrase-file", self.passphrase]
        self._nodes = 0

    def boot(self, name: str, memory_mib: int | None = None) -> Host:
        self.hosts.append(Host(name, self.binary, self.logs, memory_mib))
        return self.hosts[-1]

    def add_server(self, *flags: str | Path, host: str = "server") -> Server:
        return Server(self.boot(host, SERVER_MEMORY_MIB), *flags)

    def add_agent(self, server: Server, *flags: str, host: str = "node-1", nodes: int = 1) -> Host:
        agent = self.boot(host)
        agent.start("agent", "--join", server.url, "--token-file", server.host.data_dir / "token", *flags)
        self._nodes += nodes
        server.wait_for_nodes(self._nodes)
        return agent

    def add_hollow_nodes(self, server: Server, pods: int) -> None:
        nodes = pods // PODS_PER_HOLLOW_NODE + 1
        self.add_agent(server, "--hollow", str(nodes), host="node-3", nodes=nodes)

    def import_busybox(self, host: Host) -> None:
        images.write_busybox(self.dir / "busybox.tar")
        host.run("image", "import", "--local", self.dir / "busybox.tar")

    @contextmanager
    def measure(self, *, ends_idle: bool = True) -> Iterator[Measurement]:
        """Records the cost of the block, and of all work that follows from it until the cluster is idle."""
        measurement = Measurement()
        meter.wait_until_idle()
        before = self._totals()
        with meter.peak_of(self._anonymous_bytes) as peak:
            yield measurement
            if ends_idle:
                meter.wait_until_idle()
        after = self._totals()
        explained = before.memory if measurement.store_bytes is None else STORE_MEMORY_RATIO * measurement.store_bytes
        self.cost = Cost(
            cpu=after.cpu - before.cpu,
            memory=max(peak.value - explained, 0),
            written=after.written - before.written,
            files=max(after.files - before.files, 0),
        )

    def _totals(self) -> Cost:
        files = sum(allocated_bytes(host.data_dir / "store") for host in self.hosts)
        return Cost(cpu=meter.cpu_seconds(), memory=self._anonymous_bytes(), written=meter.written_bytes(), files=files)

    def _anonymous_bytes(self) -> int:
        return sum(host.anonymous_bytes() for host in self.hosts)


def allocated_bytes(directory: Path) -> int:
    return sum(path.stat().st_blocks for path in directory.rglob("*")) * meter.BYTES_PER_BLOCK
