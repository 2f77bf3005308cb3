"""Starts the backends and the peers of ../ingress.sh, loads each proxy in turn, and prints a Markdown table.

The working directory has the peers' configurations. The run fails if a request does.
"""

import argparse
import contextlib
import http.client
import os
import re
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

ADDRESS = "10.78.0.1"
HOST = "bench.test"
CONNECTIONS = 64
REQUESTS = 50_000
UPLOADS = 50
UPLOAD_BYTES = 20_000_000
WEBSOCKETS = 2000
START_TIMEOUT_SECONDS = 60
# For a proxy to release the memory that it has freed.
SETTLE_SECONDS = 10
BACKEND_CONF = """daemon off; user root; pid {dir}/backend.pid; events {{ worker_connections 4096; }}
http {{ access_log off; keepalive_requests 1000000000; server {{ listen 80; return 200 "{body}"; }} }}"""
UPGRADE = (
    f"GET /stream HTTP/1.1\r\nHost: {HOST}\r\nConnection: upgrade\r\nUpgrade: websocket\r\n"
    "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
)
# A masked binary frame with 100 bytes.
MESSAGE = b"\x82\xe4" + bytes(104)


@dataclass(frozen=True)
class Proxy:
    name: str
    pid: int
    http_port: int
    https_port: int

    def processes(self) -> list[Path]:
        children = Path(f"/proc/{self.pid}/task/{self.pid}/children").read_text().split()
        return [Path(f"/proc/{pid}") for pid in [self.pid, *children]]

    def cpu_seconds(self) -> float:
        stats = [(process / "stat").read_text().rsplit(")", 1)[1].split() for process in self.processes()]
        # utime and stime.
        return sum(int(stat[11]) + int(stat[12]) for stat in stats) / os.sysconf("SC_CLK_TCK")

    def anonymous_bytes(self) -> int:
        status = "".join((process / "status").read_text() for process in self.processes())
        return sum(int(kib) for kib in re.findall(r"RssAnon:\s*(\d+)", status)) * 1024


@dataclass(frozen=True)
class Load:
    """A row that h2load measures."""

    name: str
    scheme: str
    paths: Sequence[str]
    requests: int
    flags: Sequence[str]

    def cpu_microseconds(self, proxy: Proxy) -> float:
        port = proxy.https_port if self.scheme == "https" else proxy.http_port
        urls = [f"{self.scheme}://{HOST}{path}" for path in self.paths]
        command = ["h2load", f"--connect-to={ADDRESS}:{port}", f"--requests={self.requests}", *self.flags, *urls]
        before = proxy.cpu_seconds()
        report = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout
        if f"status codes: {self.requests} 2xx" not in report:
            sys.exit(f"FAILED: {self.name}, through {proxy.name}:\n{report}")
        return (proxy.cpu_seconds() - before) * 1e6 / self.requests


@contextlib.contextmanager
def running(*command: str) -> Iterator[int]:
    # The program also ends if this one is killed.
    with subprocess.Popen(["setpriv", "--pdeathsig", "TERM", *command], stdout=sys.stderr) as process:
        try:
            yield process.pid
        finally:
            process.terminate()


def wait_for_route(proxy: Proxy, path: str) -> None:
    deadline = time.monotonic() + START_TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        connection = http.client.HTTPConnection(ADDRESS, proxy.http_port, timeout=START_TIMEOUT_SECONDS)
        with contextlib.suppress(OSError), contextlib.closing(connection):
            connection.request("GET", path, headers={"Host": HOST})
            if connection.getresponse().status == 200:
                return
        time.sleep(0.2)
    sys.exit(f"FAILED: {proxy.name} does not serve {path}")


def open_websocket(proxy: Proxy) -> socket.socket:
    """Returns a connection on which one message has been echoed."""
    connection = socket.create_connection((ADDRESS, proxy.http_port), timeout=START_TIMEOUT_SECONDS)
    connection.sendall(UPGRADE.encode())
    with connection.makefile("rb") as reader:
        status = reader.readline()
        http.client.parse_headers(reader)
        connection.sendall(MESSAGE)
        if b" 101 " not in status or reader.read(len(MESSAGE)) != MESSAGE:
            sys.exit(f"FAILED: no WebSocket through {proxy.name}: {status!r}")
    return connection


def websocket_kilobytes(proxy: Proxy) -> float:
    time.sleep(SETTLE_SECONDS)
    before = proxy.anonymous_bytes()
    with contextlib.ExitStack() as connections:
        for _ in range(WEBSOCKETS):
            connections.enter_context(open_websocket(proxy))
        time.sleep(SETTLE_SECONDS)
        return (proxy.anonymous_bytes() - before) / WEBSOCKETS / 1000


def print_row(name: str, unit: str, figures: Sequence[float]) -> None:
    """The first figure is ours."""
    cells = " | ".join(f"{figure:,.1f} {unit}" for figure in figures)
    print(f"| {name} | {cells} | {min(figures[1:]) / figures[0]:.2f} |", flush=True)


def compare(proxies: Sequence[Proxy], routes: int, runs: int) -> None:
    paths = [f"/p{number}/" for number in range(1, routes + 1)]
    for proxy in proxies:
        wait_for_route(proxy, paths[-1])
        wait_for_route(proxy, "/stream")
    print(f"| measure | {' | '.join(proxy.name for proxy in proxies)} | ratio |")
    print("|---" * (len(proxies) + 2) + "|")
    # First and only once, because a proxy reuses the memory that earlier connections have freed.
    print_row("memory of an idle WebSocket", "kB", [websocket_kilobytes(proxy) for proxy in proxies])
    Path("upload").write_bytes(os.urandom(UPLOAD_BYTES))
    http1 = ["--h1", f"--clients={CONNECTIONS}"]
    loads = [
        Load("CPU for a 1 kB response", "http", paths, REQUESTS, http1),
        Load("the same with TLS", "https", paths, REQUESTS, http1),
        Load("the same with HTTP/2", "https", paths, REQUESTS, ["--clients=8", "--max-concurrent-streams=8"]),
        Load("CPU for a 20 MB upload", "http", ["/stream"], UPLOADS, ["--h1", "--data=upload"]),
    ]
    for load in loads:
        # In turns, because a machine drifts by more than the proxies differ.
        results = [[load.cpu_microseconds(proxy) for proxy in proxies] for _ in range(runs)]
        print_row(load.name, "µs", [statistics.median(column) for column in zip(*results)])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for flag in ["--runs", "--routes", "--ingress-pid"]:
        parser.add_argument(flag, type=int, required=True)
    parser.add_argument("--in-pod", required=True, help="the prefix of a command that runs in the backend's network")
    parser.add_argument("--traefik", required=True)
    args = parser.parse_args()
    directory = Path.cwd()
    Path("backend.conf").write_text(BACKEND_CONF.format(dir=directory, body="x" * 1000))
    with contextlib.ExitStack() as programs:

        def start(*command: str) -> int:
            return programs.enter_context(running(*command))

        start(*args.in_pod.split(), "nginx", "-e", "stderr", "-c", f"{directory}/backend.conf")
        start(*args.in_pod.split(), sys.executable, str(Path(__file__).with_name("backend.py")))
        traefik = start(
            args.traefik,
            "--providers.file.filename=traefik-routes.yaml",
            "--global.checknewversion=false",
            "--entrypoints.web.address=:8082",
            "--entrypoints.websecure.address=:8445",
            "--entrypoints.websecure.http.tls=true",
        )
        proxies = [
            Proxy("minik8s", args.ingress_pid, 80, 443),
            Proxy("nginx", start("nginx", "-e", "stderr", "-c", f"{directory}/nginx.conf"), 8080, 8443),
            Proxy("HAProxy", start("haproxy", "-f", "haproxy.cfg"), 8081, 8444),
            Proxy("Traefik", traefik, 8082, 8445),
        ]
        compare(proxies, args.routes, args.runs)


main()
