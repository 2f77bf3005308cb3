"""Requests and remote commands, as the administrator of the suite's own cluster."""

import json
import ssl
import struct
from collections import defaultdict
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

STDIN, STDOUT, STDERR, STATUS, CLOSE = 0, 1, 2, 3, 255
# Of RFC 6455.
BINARY_FRAME, CLOSE_FRAME, FINAL, MASKED = 2, 8, 0x80, 0x80


class Client:
    """One connection, for one thread."""

    def __init__(self, address: str, cluster: Path, timeout: float) -> None:
        # The kubelet signs its own certificate.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        context.load_cert_chain(cluster / "admin.pem")
        self.connection = HTTPSConnection(address, context=context, timeout=timeout)

    def text(self, method: str, path: str, body: object = None) -> str:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        self.connection.request(method, path, None if body is None else json.dumps(body), {"Content-Type": kind})
        return self.connection.getresponse().read().decode(errors="replace")

    def call(self, method: str, path: str, body: object = None) -> Any:
        reply = json.loads(self.text(method, path, body))
        if reply.get("status") == "Failure":
            raise RuntimeError(f"{method} {path}: {reply['message']}")
        return reply

    def stream(self, path: str, messages: list[bytes], until: bytes | None = None) -> dict[int, bytes]:
        """Sends short messages on a WebSocket. Returns what each channel delivers, up to `until` on stdout."""
        channels: dict[int, bytes] = defaultdict(bytes)
        self.connection.close()
        self.connection.connect()
        socket = self.connection.sock
        socket.sendall(
            f"GET {path} HTTP/1.1\r\nHost: node\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
            "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
            "Sec-WebSocket-Protocol: v5.channel.k8s.io\r\n\r\n".encode()
        )
        with socket.makefile("rb") as reader:
            status = reader.readline()
            if b" 101 " not in status:
                raise RuntimeError(f"{path}: {status!r}")
            while reader.readline().strip():
                pass
            for message in messages:
                socket.sendall(bytes([FINAL | BINARY_FRAME, MASKED | len(message), 0, 0, 0, 0]) + message)
            while not (until and until in channels[STDOUT]) and (head := reader.read(2)):
                length = head[1]
                if form := {126: "!H", 127: "!Q"}.get(length):
                    (length,) = struct.unpack(form, reader.read(struct.calcsize(form)))
                payload = reader.read(length)
                if head[0] == FINAL | CLOSE_FRAME:
                    break
                if head[0] == FINAL | BINARY_FRAME:
                    channels[payload[0]] += payload[1:]
        self.connection.close()
        return channels
