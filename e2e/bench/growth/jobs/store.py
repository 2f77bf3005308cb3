"""Jobs on a store full of Secrets, which are few and large or many and small."""

import json
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass

from .. import meter, objects
from ..api import JSON, Api, Object
from ..checks import require, wait_until
from ..cluster import Cluster, Server

NAMESPACE = "releases"
SECRETS = f"/api/v1/namespaces/{NAMESPACE}/secrets"
PROTOBUF = "application/vnd.kubernetes.protobuf"
METADATA = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"
TABLE = "application/json;as=Table;g=meta.k8s.io;v=v1"
PARALLEL_READERS = 6
# An idle server returns free memory to the kernel every five seconds.
PURGE_SECONDS = 6


@dataclass(frozen=True)
class Secrets:
    record_bytes: int

    def create(self, cluster: Cluster, count: int) -> None:
        server = cluster.add_server()
        with cluster.measure() as measurement:
            self.fill(server.api, count)
            measurement.store_bytes = server.api.store_bytes()

    def start(self, cluster: Cluster, count: int) -> None:
        self._restart(cluster, count, signal.SIGTERM)

    def start_after_kill(self, cluster: Cluster, count: int) -> None:
        self._restart(cluster, count, signal.SIGKILL)

    def list_all(self, cluster: Cluster, count: int) -> None:
        """Clients list in each format at once, and read nothing until the server has to wait for them."""
        api = self._full_server(cluster, count).api
        formats = [JSON, PROTOBUF] * (PARALLEL_READERS // 2) + [METADATA, TABLE]
        connections = [api.connect() for _ in formats]
        with cluster.measure():
            for connection, accept in zip(connections, formats, strict=True):
                connection.request("GET", "/api/v1/secrets?labelSelector=owner%3Dhelm", headers={"Accept": accept})
            meter.wait_until_idle()
            with ThreadPoolExecutor(len(connections)) as pool:
                found = pool.map(lambda it: it.getresponse().read().count(b"sh.helm.release.v1."), connections)
                require(min(found) >= count, "a list lacks Secrets")

    def watch(self, cluster: Cluster, count: int) -> None:
        """Informers get all Secrets as the first events of a watch."""
        api = self._full_server(cluster, count).api

        def receive(_: int) -> None:
            with closing(api.connect()) as connection:
                connection.request("GET", f"{SECRETS}?watch=true")
                response = connection.getresponse()
                for _ in range(count):
                    require(json.loads(response.readline())["type"] == "ADDED", "a watch lacks Secrets")

        with cluster.measure(), ThreadPoolExecutor(PARALLEL_READERS) as pool:
            list(pool.map(receive, range(PARALLEL_READERS)))

    def save_snapshot(self, cluster: Cluster, count: int) -> None:
        server = self._full_server(cluster, count)
        with cluster.measure():
            server.host.run("snapshot", "save", cluster.dir / "snapshot.tar")

    def restore_snapshot(self, cluster: Cluster, count: int) -> None:
        server = self._full_server(cluster, count)
        store_bytes = server.api.store_bytes()
        server.host.run("snapshot", "save", cluster.dir / "snapshot.tar")
        server.stop()
        with cluster.measure() as measurement:
            measurement.store_bytes = store_bytes
            server.host.run("snapshot", "restore", "--in-place", cluster.dir / "snapshot.tar")
        server.start()
        require_secrets(server.api, count)

    def back_up(self, cluster: Cluster, count: int) -> None:
        server = self._full_server(cluster, count)
        with cluster.measure():
            server.host.run("backup", "create", *cluster.repository)

    def back_up_on_schedule(self, cluster: Cluster, count: int) -> None:
        server = self._full_server(cluster, count)
        server.stop()
        server.flags += cluster.schedule
        server.start()
        with cluster.measure():
            server.wait_for_scheduled_backup()

    def restore_backup(self, cluster: Cluster, count: int) -> None:
        server = self._full_server(cluster, count)
        store_bytes = server.api.store_bytes()
        server.host.run("backup", "create", *cluster.repository)
        server.stop()
        with cluster.measure() as measurement:
            measurement.store_bytes = store_bytes
            server.host.run("backup", "restore", "--in-place", *cluster.repository)
        server.start()
        require_secrets(server.api, count)

    def rotate_key(self, cluster: Cluster, count: int) -> None:
        """Rotates often enough that the log is compacted at both sizes."""
        server = self._full_server(cluster, count)
        with cluster.measure() as measurement:
            measurement.store_bytes = server.api.store_bytes()
            for _ in range(5):
                server.host.run("encryption", "rotate")
                meter.wait_until_idle()

    def delete(self, cluster: Cluster, count: int) -> None:
        api = self._full_server(cluster, count).api
        with cluster.measure():
            delete_namespace(api)

    def idle_after_deletion(self, cluster: Cluster, count: int) -> None:
        """The server gives back the memory of Secrets that it has loaded at its start."""
        server = self._full_server(cluster, count)
        server.stop()
        server.start()
        delete_namespace(server.api)
        time.sleep(PURGE_SECONDS)
        with cluster.measure() as measurement:
            measurement.store_bytes = server.api.store_bytes()

    def undelete(self, cluster: Cluster, count: int) -> None:
        server = self._full_server(cluster, count)
        delete_namespace(server.api)
        with cluster.measure() as measurement:
            server.host.run("undelete", "namespace", NAMESPACE)
            measurement.store_bytes = server.api.store_bytes()
        require_secrets(server.api, count)

    def join(self, cluster: Cluster, count: int) -> None:
        """Two more servers catch up."""
        first = self._full_server(cluster, count)
        with cluster.measure() as measurement:
            servers = [first, *join_two(cluster, first)]
            measurement.store_bytes = sum(server.api.store_bytes() for server in servers)
        require_secrets(servers[-1].api, count)

    def replicate(self, cluster: Cluster, count: int) -> None:
        """Three servers store what a follower is sent."""
        first = cluster.add_server()
        servers = [first, *join_two(cluster, first)]
        with cluster.measure() as measurement:
            self.fill(servers[-1].api, count)
            measurement.store_bytes = len(servers) * first.api.store_bytes()

    def churn(self, cluster: Cluster, rounds: int) -> None:
        """Each round replaces all Secrets by others, and stops the server, which then writes them to sled."""
        secrets_per_round = 30
        server = self._full_server(cluster, secrets_per_round)
        with cluster.measure():
            for number in range(rounds):
                server.api.request("DELETE", SECRETS, accept=METADATA)
                server.api.create_all(self.secret(f"round-{number}", index) for index in range(secrets_per_round))
                server.stop()
                server.start()
        require_secrets(server.api, secrets_per_round)

    def fill(self, api: Api, count: int) -> None:
        api.create(objects.namespace(NAMESPACE))
        api.create_all(self.secret("app", index) for index in range(count))

    def secret(self, prefix: str, index: int) -> Object:
        release, revision = divmod(index, objects.HELM_REVISIONS)
        return objects.helm_secret(f"{prefix}-{release}", revision + 1, NAMESPACE, os.urandom(self.record_bytes))

    def _full_server(self, cluster: Cluster, count: int) -> Server:
        server = cluster.add_server()
        self.fill(server.api, count)
        return server

    def _restart(self, cluster: Cluster, count: int, how: signal.Signals) -> None:
        server = self._full_server(cluster, count)
        server.stop(how)
        with cluster.measure() as measurement:
            server.start()
            measurement.store_bytes = server.api.store_bytes()
        require_secrets(server.api, count)


# With both encodings, these take 133 KiB and 2 KiB.
LARGE = Secrets(75 << 10)
SMALL = Secrets(1 << 10)


def join_two(cluster: Cluster, first: Server) -> list[Server]:
    return [cluster.add_server(*first.join_flags(), host=host) for host in ("node-1", "node-2")]


def delete_namespace(api: Api) -> None:
    namespace = objects.namespace(NAMESPACE)
    api.delete(namespace)
    wait_until("the namespace is gone", lambda: not api.exists(namespace))


def require_secrets(api: Api, count: int) -> None:
    found = api.count(SECRETS)
    require(found == count, f"the server has {found} of {count} Secrets")
