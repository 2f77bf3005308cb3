"""What users of Helm do to a small server. As a program, it runs these steps for a virtual machine that asks.

usage: releases.py GATEWAY-ADDRESS SERVER-ADDRESS
"""

import gzip
import json
import os
import re
import subprocess
import sys
import tempfile
import traceback
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from e2e.bench.growth import objects
from e2e.bench.growth.api import PORT, Api, ApiError, Object
from e2e.bench.growth.checks import TIMEOUT_SECONDS, Failure, require, wait_until
from e2e.bench.growth.hosts import MIB

NAMESPACE = "default"
SECRETS = f"/api/v1/namespaces/{NAMESPACE}/secrets"
# A chart of this size, which does not compress, gives a Secret of 135 KiB.
CHART_BYTES = 75 << 10
# More than the largest default quota holds.
MAX_SECRETS = 20_000
PARALLEL_LISTS = 10
STEP_PORT = 8001


class Releases:
    def __init__(self, address: str, kubeconfig: str) -> None:
        self.api = Api(address, kubeconfig)
        self._kubeconfig = re.sub(r"server: \S+", f"server: https://{address}:{PORT}", kubeconfig)

    def fill(self) -> str:
        """Adds revisions until the server refuses one, and says why and what to do."""
        for index in range(MAX_SECRETS):
            release, revision = divmod(index, objects.HELM_REVISIONS)
            try:
                self.api.create(secret(f"app-{release}", revision + 1))
            except ApiError as error:
                message = json.loads(error.body)["message"]
                is_clear = re.search("quota", message, re.IGNORECASE) and re.search("delet", message, re.IGNORECASE)
                require(is_clear, f"the refusal does not name the quota and its remedy: {error}")
                return f"{index} Secrets fill the store to {self.api.store_bytes() / MIB:.1f} MiB: {message}"
        raise Failure(f"the server has accepted {MAX_SECRETS} Secrets")

    def list_in_parallel(self) -> str:
        expected = self._names()
        with ThreadPoolExecutor(PARALLEL_LISTS) as pool:
            command = ["list", "--all-namespaces", "--short", "--max", str(MAX_SECRETS)]
            for listed in pool.map(lambda _: self._helm(*command).split(), range(PARALLEL_LISTS)):
                require(expected <= set(listed), f"helm lists {len(listed)} of {len(expected)} releases")
        return f"each has listed {len(expected)} releases"

    def make_room(self) -> str:
        """Uninstalls a release, deletes the Secrets of half of the others, and installs a new one."""
        first, *others = sorted(self._names())
        self._helm("uninstall", first)
        require(not self.api.items(f"{SECRETS}?labelSelector=name%3D{first}"), f"{first} still has Secrets")
        for name in others[::2]:
            self.api.request("DELETE", f"{SECRETS}?labelSelector=name%3D{name}")
        wait_until("the server accepts a Secret", lambda: self.api.create(secret("another", 1)))
        with chart() as path:
            self._helm("install", "new", str(path))
        return f"the store has {self.api.store_bytes() / MIB:.1f} MiB, and helm has installed a release"

    def _names(self) -> set[str]:
        """Returns the releases that have all their revisions."""
        deployed = self.api.items(f"{SECRETS}?labelSelector=status%3Ddeployed")
        require(deployed, "the server has no release")
        return {item["metadata"]["labels"]["name"] for item in deployed}

    def _helm(self, *arguments: str) -> str:
        with tempfile.TemporaryDirectory() as home:
            kubeconfig = Path(home, "kubeconfig.yaml")
            kubeconfig.write_text(self._kubeconfig)
            environment = {"PATH": os.environ["PATH"], "HOME": home, "KUBECONFIG": str(kubeconfig)}
            command = ["helm", *arguments]
            result = subprocess.run(
                command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
            )
        require(result.returncode == 0, f"`{' '.join(command)}` has failed: {result.stderr}")
        return result.stdout


def secret(name: str, revision: int) -> Object:
    """Returns a revision that Helm can read, without the time that `helm upgrade` would take."""
    time = "2025-01-01T00:00:00Z"
    record = {
        "name": name,
        "namespace": NAMESPACE,
        "version": revision,
        "info": {"status": objects.helm_status(revision), "first_deployed": time, "last_deployed": time},
        "chart": {
            "metadata": {"apiVersion": "v2", "name": "app", "version": "1.0.0"},
            "files": [{"name": "dashboards.gz", "data": objects.encode(os.urandom(CHART_BYTES))}],
        },
    }
    return objects.helm_secret(name, revision, NAMESPACE, gzip.compress(json.dumps(record).encode()))


@contextmanager
def chart() -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory)
        (path / "Chart.yaml").write_text("{apiVersion: v2, name: new, version: 1.0.0}")
        (path / "templates").mkdir()
        (path / "templates/settings.yaml").write_text(json.dumps(objects.new("v1", "ConfigMap", "settings")))
        yield path


STEPS = {"/fill": Releases.fill, "/list": Releases.list_in_parallel, "/make-room": Releases.make_room}


def serve(gateway_address: str, server_address: str) -> None:
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            """Runs the step in the path, with the kubeconfig in the body."""
            kubeconfig = self.rfile.read(int(self.headers["Content-Length"])).decode()
            try:
                report = STEPS[self.path](Releases(server_address, kubeconfig))
                self.send_response(HTTPStatus.OK)
            except Exception as error:  # noqa: BLE001 - The scenario reports it.
                report = "".join(traceback.format_exception_only(error))
                self.send_response(HTTPStatus.INTERNAL_SERVER_ERROR)
            self.end_headers()
            self.wfile.write(f"{report}\n".encode())

    HTTPServer((gateway_address, STEP_PORT), Handler).serve_forever()


if __name__ == "__main__":
    serve(*sys.argv[1:])
