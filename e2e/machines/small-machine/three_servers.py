"""The steps of scenarios/full-store.sh for three servers in memory cgroups, of which one is also replaced.

usage: ../../bench/growth/isolated.sh three_servers.py MINIK8S LOGS [FLAG OF THE SERVERS...]
"""

import shutil
import signal
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from releases import SECRETS, Releases

from e2e.bench.growth import meter, objects
from e2e.bench.growth.checks import require, wait_until
from e2e.bench.growth.cluster import Cluster, Server
from e2e.bench.growth.hosts import MIB

# The smallest server is neither the first, nor the one that is replaced, nor the one that clients use.
MEMORY_MIB = {"server": 256, "node-1": 224, "node-2": 256, "node-3": 256}
EXPECTED_QUOTA_BYTES = 0.4 * (min(MEMORY_MIB.values()) - 128) * MIB
NODE_PORT = 30080
REQUEST_TIMEOUT_SECONDS = 10
REQUEST_INTERVAL_SECONDS = 0.2


class ThreeServers:
    def __init__(self, binary: Path, logs: Path, flags: list[str]) -> None:
        self.cluster = Cluster(binary, logs)
        self.release = self.cluster.dir / "release"
        subprocess.run([Path(__file__).with_name("release.sh"), binary, self.release], check=True)
        self.flags = ["--node", "--release-key", str(self.release / "test.pub"), *flags]
        self.servers: list[Server] = []
        for name in ("server", "node-1", "node-2"):
            self.add_server(name)
        self.first = self.servers[0]
        self.releases = Releases(self.first.host.address, self.first.kubeconfig.read_text())

    def run(self) -> None:
        with self.step("the application starts", has_outage=True):
            self.deploy()
        with self.step("the store is filled until the servers refuse"):
            print(self.releases.fill())
            size = self.first.api.store_bytes()
            require(0.75 <= size / EXPECTED_QUOTA_BYTES <= 1.1, "the quota does not follow the smallest server")
        secrets = self.first.api.count(SECRETS)
        with self.step("ten clients run helm list"):
            print(self.releases.list_in_parallel())
        with self.step("a snapshot is saved"):
            self.servers[1].host.run("snapshot", "save", self.cluster.dir / "snapshot.tar")
        with self.step("a scheduled backup is complete"):
            self.schedule_backup()
        with self.step("each server returns from a kill"):
            for server in self.servers:
                server.stop(signal.SIGKILL)
                server.start()
        with self.step("all servers return from a power failure", has_outage=True):
            self.reboot()
        with self.step("a lost server is replaced"):
            self.replace(self.servers[2])
        with self.step("the upgrade succeeds"):
            self.upgrade()
        require(all(server.api.count(SECRETS) == secrets for server in self.servers), "a server lacks Secrets")
        with self.step("deleting releases makes room"):
            print(self.releases.make_room())

    @contextmanager
    def step(self, description: str, *, has_outage: bool = False) -> Iterator[None]:
        """Runs a step, checks the servers and the application, and prints each host's peak of anonymous memory."""

        def memory_of(name: str) -> int:
            return sum(host.anonymous_bytes() for host in self.cluster.hosts if host.name == name)

        with ExitStack() as stack:
            peaks = {name: stack.enter_context(meter.peak_of(partial(memory_of, name))) for name in MEMORY_MIB}
            for host in self.cluster.hosts:
                stack.callback(host.check_memory)
            if not has_outage:
                stack.enter_context(application_keeps_answering(self.first))
            yield
            for server in self.servers:
                server.wait_until_ready()
                wait_until(f"the application answers on {server.host.name}", partial(application_answers, server))
        print(f"ok: {description}")
        print("memory, in MiB:", ", ".join(f"{name} {it.value // MIB}" for name, it in peaks.items() if it.value))

    def add_server(self, name: str) -> None:
        host = self.cluster.boot(name, MEMORY_MIB[name])
        # An upgrade replaces the file.
        host.binary = self.cluster.dir / "hosts" / name / "minik8s"
        shutil.copy(self.cluster.binary, host.binary)
        join = self.servers[0].join_flags() if self.servers else []
        self.servers.append(Server(host, *self.flags, *join))
        self.servers[0].wait_for_nodes(len(self.servers))
        self.cluster.import_busybox(host)

    def deploy(self) -> None:
        """Runs the application on the first server's node, which is never replaced."""
        self.first.api.create(objects.web_server("web", "default", self.first.host.name))
        ports = [{"port": 80, "nodePort": NODE_PORT}]
        self.first.api.create(objects.service("web", "default", type="NodePort", ports=ports))
        self.first.wait_for_pods(1)

    def schedule_backup(self) -> None:
        """Gives the schedule to the smallest server."""
        smallest = self.servers[1]
        smallest.stop()
        smallest.flags += self.cluster.schedule
        smallest.start()
        smallest.wait_for_scheduled_backup()

    def reboot(self) -> None:
        for server in self.servers:
            server.host.power_off()
        for server in self.servers:
            server.host.boot()
            server.launch()

    def replace(self, lost: Server) -> None:
        lost.host.power_off()
        self.servers.remove(lost)
        self.first.wait_until_ready()
        self.first.host.run("remove", lost.host.address)
        self.first.api.delete(objects.new("v1", "Node", lost.host.name))
        self.add_server("node-3")

    def upgrade(self) -> None:
        self.first.host.run("upgrade", self.release / "new", "--yes", "--release-key", self.release / "test.pub")
        size = (self.release / "new/minik8s-linux-amd64").stat().st_size
        for server in self.servers:
            running = Path(f"/proc/{server.process.pid()}/exe")
            require(running.stat().st_size == size, f"{server.host.name} runs the old binary")


@contextmanager
def application_keeps_answering(server: Server) -> Iterator[None]:
    done = threading.Event()

    def call() -> None:
        while not done.wait(REQUEST_INTERVAL_SECONDS):
            require(application_answers(server), "the application has sent a wrong response")

    with ThreadPoolExecutor(1) as pool:
        caller = pool.submit(call)
        try:
            yield
        finally:
            done.set()
        require(caller.exception() is None, f"a request to the application has failed: {caller.exception()}")


def application_answers(server: Server) -> bool:
    url = f"http://{server.host.address}:{NODE_PORT}/"
    with urllib.request.urlopen(url, timeout=REQUEST_TIMEOUT_SECONDS) as response:
        return bool(response.read() == b"welcome\n")


def main() -> None:
    binary, logs, *flags = sys.argv[1:]
    shutil.rmtree(logs, ignore_errors=True)
    Path(logs).mkdir(parents=True)
    ThreeServers(Path(binary).resolve(), Path(logs).resolve(), flags).run()


if __name__ == "__main__":
    main()
