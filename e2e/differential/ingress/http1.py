"""Reads and writes HTTP/1 messages as they are on the wire, for clients and backends alike."""

import socket
import threading
from collections.abc import Callable
from dataclasses import dataclass, field

Headers = list[tuple[str, str]]


@dataclass
class Message:
    # A request's method and target, or a response's status code.
    start: str = ""
    reason: str = ""
    headers: Headers = field(default_factory=list)
    body: bytes = b""
    trailers: Headers = field(default_factory=list)
    is_complete: bool = False

    def header(self, name: str) -> str:
        return ", ".join(value for key, value in self.headers if key.lower() == name)


class Http1:
    def __init__(self, stream: socket.socket) -> None:
        self.stream = stream
        self.reader = stream.makefile("rb")

    def send(self, text: str) -> None:
        self.stream.sendall(text.encode("latin-1"))

    def close(self) -> None:
        self.reader.close()
        self.stream.close()

    def line(self) -> str:
        line = self.reader.readline()
        if not line:
            raise ConnectionError("closed")
        return line.decode("latin-1").rstrip("\r\n")

    def fields(self) -> Headers:
        pairs = (line.partition(":") for line in iter(self.line, ""))
        return [(name, value.strip(" ")) for name, _, value in pairs]

    def read_head(self) -> Message:
        first, _, rest = self.line().partition(" ")
        if first.startswith("HTTP/"):
            return Message(rest[:3], rest[4:], self.fields())
        return Message(f"{first} {rest.rpartition(' ')[0]}", "", self.fields())

    def read_body(self, message: Message) -> None:
        """Leaves the message incomplete if the connection ends first."""
        length = message.header("content-length")
        try:
            if message.header("transfer-encoding"):
                while size := int(self.line().partition(";")[0], 16):
                    message.body += self.reader.read(size)
                    self.line()
                message.trailers = self.fields()
            elif length or message.start.isdigit():
                message.body = self.reader.read(int(length or -1))
            message.is_complete = not length or len(message.body) == int(length)
        except ConnectionError:
            pass


def listen(port: int, serve: Callable[[socket.socket], None]) -> None:
    """Serves each connection on a thread of its own."""
    listener = socket.create_server(("", port), backlog=1024)

    def accept() -> None:
        while True:
            threading.Thread(target=serve, args=[listener.accept()[0]], daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
