"""The backends. Each exchange registers how they answer below a path of its own."""

import itertools
import socket
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import grpc  # type: ignore[import-untyped]
from http1 import Http1, Message, listen
from wire import Http2

HTTP1_PORT, HTTP2_PORT, GRPC_PORT = 8001, 8002, 8003

# Gets the head of a request, and returns whether the connection stays open.
Http1Handler = Callable[[Http1, Message], bool]
Http2Handler = Callable[[Message], Message]

http1_handlers: dict[str, Http1Handler] = {}
http2_handlers: dict[str, Http2Handler] = {}
numbers = itertools.count(100_000)


def new_path() -> str:
    return f"/e{next(numbers)}"


def on_http1(handler: Http1Handler) -> str:
    path = new_path()
    http1_handlers[path] = handler
    return path


def on_http2(handler: Http2Handler) -> str:
    path = new_path()
    http2_handlers[path] = handler
    return path


def registered_path(request: Message) -> str:
    return request.start[request.start.index("/e1") :][:8]


def serve_http1(stream: socket.socket) -> None:
    connection = Http1(stream)
    with suppress(OSError):
        request = connection.read_head()
        while http1_handlers[registered_path(request)](connection, request):
            request = connection.read_head()
    connection.close()


def serve_http2(stream: socket.socket) -> None:
    with stream, suppress(OSError):
        connection = Http2(stream, is_client=False)
        while True:
            for stream_id in connection.receive():
                request = connection.messages.pop(stream_id)
                if request.is_complete:
                    connection.send(stream_id, http2_handlers[registered_path(request)](request))


def echo(requests: Iterator[bytes], context: Any) -> Iterator[bytes]:
    """Returns each message, and the metadata as trailers. The metadata `pause` and `error` change that."""
    metadata = {key: value for key, value in context.invocation_metadata() if key in ("pause", "error", "probe-bin")}
    for index, request in enumerate(requests):
        time.sleep(float(metadata.get("pause", 0)) if index else 0)
        yield request
    context.set_trailing_metadata([item for item in metadata.items() if item[0] == "probe-bin"])
    if "error" in metadata:
        context.abort(grpc.StatusCode.NOT_FOUND, metadata["error"])


def start() -> Any:
    """Returns the gRPC server, which stops when it is dropped. It has the default limit on pings."""
    listen(HTTP1_PORT, serve_http1)
    listen(HTTP2_PORT, serve_http2)
    handler = grpc.method_handlers_generic_handler("test", {"Echo": grpc.stream_stream_rpc_method_handler(echo)})
    server = grpc.server(ThreadPoolExecutor(64), [handler])
    server.add_insecure_port(f"0.0.0.0:{GRPC_PORT}")
    server.start()
    return server
