"""The servers on the router that the cluster calls: a backend, and an admission webhook."""

import json
import ssl
import subprocess
import threading
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Self, override

from .hosts import router_address


@dataclass(frozen=True)
class Certificate:
    file: Path
    key_file: Path

    @classmethod
    def create(cls, directory: Path, alternative_name: str) -> Self:
        made = cls(directory / "tls.crt", directory / "tls.key")
        command = ["openssl", "req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
        command += ["-subj", "/CN=test", "-addext", f"subjectAltName={alternative_name}"]
        command += ["-addext", "basicConstraints=CA:FALSE", "-out", str(made.file), "-keyout", str(made.key_file)]
        subprocess.run(command, check=True, capture_output=True)
        return made


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        self.respond(b"{}")

    def do_POST(self) -> None:
        """Admits every object, but for those that are named `denied`."""
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        request = review.pop("request")
        review["response"] = {"uid": request["uid"], "allowed": request["name"] != "denied"}
        self.respond(json.dumps(review).encode())

    def respond(self, body: bytes) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    @override
    def log_message(self, format: str, *args: object) -> None:
        """Logs no requests."""


def serve(certificate: Certificate | None = None) -> int:
    """Serves until the process ends, and returns the port."""
    server = ThreadingHTTPServer((router_address(), 0), Handler)
    if certificate:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(certificate.file, certificate.key_file)
        server.socket = tls.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_port
