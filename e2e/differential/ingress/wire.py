"""Connects to a proxy, and reads and writes HTTP/2 messages as they are on the wire."""

import hashlib
import socket
import ssl
from dataclasses import dataclass
from typing import Any

import h2.config  # type: ignore[import-not-found]
import h2.connection  # type: ignore[import-not-found]
import h2.events  # type: ignore[import-not-found]
import h2.exceptions  # type: ignore[import-not-found]
from http1 import Message

# What a client or a backend has observed, by subject.
Facts = dict[str, str]

# The longest that an exchange may wait for its peer.
TIMEOUT_SECONDS = 240


@dataclass
class Proxy:
    address: str
    ca_file: str

    def connect(self) -> socket.socket:
        return socket.create_connection((self.address, 80), TIMEOUT_SECONDS)

    def connect_http2(self, host: str) -> "Http2":
        context = ssl.create_default_context(cafile=self.ca_file)
        context.set_alpn_protocols(["h2"])
        plain = socket.create_connection((self.address, 443), TIMEOUT_SECONDS)
        return Http2(context.wrap_socket(plain, server_hostname=host), is_client=True)


def digest(data: bytes) -> str:
    return repr(data) if len(data) < 60 else f"{len(data)} bytes, {hashlib.sha256(data).hexdigest()[:8]}"


class Http2:
    def __init__(self, stream: socket.socket, *, is_client: bool) -> None:
        self.stream = stream
        self.messages: dict[int, Message] = {}
        self.interim: list[str] = []
        self.unsent: dict[int, Message] = {}
        config = h2.config.H2Configuration(is_client, header_encoding="latin-1", normalize_inbound_headers=False)
        self.state = h2.connection.H2Connection(config)
        self.state.initiate_connection()
        self.flush()

    def send(self, stream_id: int, message: Message) -> None:
        """Sends the rest of a large body during `receive`."""
        has_more = bool(message.body or message.trailers)
        self.state.send_headers(stream_id, message.headers, end_stream=not has_more)
        if has_more:
            self.unsent[stream_id] = Message(body=message.body, trailers=message.trailers)
        self.flush()

    def flush(self) -> None:
        for stream_id, rest in list(self.unsent.items()):
            while size := min(len(rest.body), self.state.local_flow_control_window(stream_id), 16384):
                self.state.send_data(stream_id, rest.body[:size])
                rest.body = rest.body[size:]
            if not rest.body:
                del self.unsent[stream_id]
                if rest.trailers:
                    self.state.send_headers(stream_id, rest.trailers, end_stream=True)
                else:
                    self.state.end_stream(stream_id)
        self.stream.sendall(self.state.data_to_send())

    def receive(self) -> list[int]:
        """Reads once, and returns the streams that have ended."""
        data = self.stream.recv(1 << 16)
        if not data:
            raise ConnectionError("closed")
        try:
            ended = [event.stream_id for event in self.state.receive_data(data) if self.record(event)]
        except h2.exceptions.ProtocolError as error:
            raise ConnectionError(error) from error
        self.flush()
        return ended

    def record(self, event: Any) -> bool:
        message = self.messages.setdefault(getattr(event, "stream_id", 0), Message())
        if isinstance(event, h2.events.RequestReceived | h2.events.ResponseReceived):
            message.headers = event.headers
            message.start = message.header(":status") or f"{message.header(':method')} {message.header(':path')}"
        elif isinstance(event, h2.events.InformationalResponseReceived):
            self.interim.append(dict(event.headers)[":status"])
        elif isinstance(event, h2.events.DataReceived):
            message.body += event.data
            self.state.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
        elif isinstance(event, h2.events.TrailersReceived):
            message.trailers = event.headers
        elif isinstance(event, h2.events.StreamEnded):
            message.is_complete = True
        elif isinstance(event, h2.events.StreamReset):
            self.unsent.pop(event.stream_id, None)
        return isinstance(event, h2.events.StreamEnded | h2.events.StreamReset)
