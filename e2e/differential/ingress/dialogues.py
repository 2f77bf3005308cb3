"""Exchanges in which order or time matters: upgrades, many streams, gRPC, and slow, quiet or half-closed peers."""

import socket
import subprocess
import threading
import time
from contextlib import suppress
from functools import partial
from pathlib import Path

import grpc  # type: ignore[import-untyped]
from backends import on_http1
from http1 import Http1, Message
from messages import (
    CHUNKED,
    LARGE,
    Exchange,
    chunked,
    post,
    read_response,
    request,
    response,
    send,
    with_request_line,
)
from wire import TIMEOUT_SECONDS, Facts, Proxy, digest

# A gRPC server ends a call at the third ping that comes early, so this outlasts pings every 45 seconds.
QUIET_SECONDS = 150
# nginx allows 128.
CONCURRENT_STREAMS = 120


def open_request(proxy: Proxy, path: str, text: str) -> Http1:
    connection = Http1(proxy.connect())
    connection.send(text.replace("HOST", "http1.test").replace("PATH", path))
    return connection


def outcome(received: Message) -> Facts:
    return {"status": received.start, "body": digest(received.body) if received.is_complete else "incomplete"}


def echo_body(connection: Http1, received: Message) -> bool:
    if received.header("expect"):
        connection.send("HTTP/1.1 100 Continue\r\n\r\n")
    connection.read_body(received)
    connection.send(response(body=received.body.decode()))
    return True


def expect_continue(proxy: Proxy) -> Facts:
    connection = open_request(proxy, on_http1(echo_body), post("Expect: 100-continue\r\nContent-Length: 4\r\n", ""))
    first = connection.read_head().start
    connection.send("body")
    return {"first": first} | outcome(read_response(connection)[0])


def early_response(proxy: Proxy) -> Facts:
    def refuse(connection: Http1, received: Message) -> bool:
        connection.send(response(status="413 Too Large"))
        connection.read_body(received)
        return False

    return outcome(send(proxy, "http1.test", on_http1(refuse), post(f"Content-Length: {len(LARGE)}\r\n", LARGE))[0])


def pipelining(proxy: Proxy) -> Facts:
    requests = "".join(post("Content-Length: 1\r\n", body) for body in "abc")
    connection = open_request(proxy, on_http1(echo_body), requests)
    return {"bodies": str([read_response(connection)[0].body for _ in range(3)])}


def keep_alive(proxy: Proxy, pause: int, line: str, headers: str) -> Facts:
    path = on_http1(echo_body)
    connection = open_request(proxy, path, request(headers, line=line))
    read_response(connection)
    time.sleep(pause)
    connection.send(request(headers, line=line).replace("HOST", "http1.test").replace("PATH", path))
    return outcome(read_response(connection)[0])


def half_closed_client(proxy: Proxy) -> Facts:
    def answer_later(connection: Http1, received: Message) -> bool:
        time.sleep(2)
        return echo_body(connection, received)

    connection = open_request(proxy, on_http1(answer_later), request())
    connection.stream.shutdown(socket.SHUT_WR)
    with suppress(ConnectionError):
        return {"is answered": str(read_response(connection)[0].start == "200")}
    return {"is answered": "False"}


def upgrade(proxy: Proxy, protocol: str, pause: int = 0, *, closes_half: bool = False) -> Facts:
    headers = f"Connection: Upgrade\r\nUpgrade: {protocol}\r\n"

    def switch(connection: Http1, _: Message) -> bool:
        connection.send(f"HTTP/1.1 101 Switching Protocols\r\n{headers}Sec-WebSocket-Accept: a\r\n\r\nhello\n")
        text = connection.reader.read().decode() if closes_half else connection.line() + "\n"
        connection.send(text)
        return False

    connection = open_request(proxy, on_http1(switch), request(headers))
    head, greeting = connection.read_head(), connection.line()
    time.sleep(pause)
    connection.send("echo\n")
    if closes_half:
        connection.stream.shutdown(socket.SHUT_WR)
    facts = {name: head.header(name).lower() for name in ("connection", "upgrade", "sec-websocket-accept")}
    return facts | {"status": head.start, "greeting": greeting, "echo": digest(connection.reader.read())}


def quiet_backend(proxy: Proxy, client: str | Message, first_part: str, second_part: str) -> Facts:
    def answer(connection: Http1, _: Message) -> bool:
        connection.send(first_part)
        time.sleep(QUIET_SECONDS)
        connection.send(second_part)
        return True

    return outcome(send(proxy, "http1.test", on_http1(answer), client)[0])


def quiet_upload(proxy: Proxy) -> Facts:
    connection = open_request(proxy, on_http1(echo_body), post("Content-Length: 4\r\n", "bo"))
    time.sleep(QUIET_SECONDS)
    connection.send("dy")
    return outcome(read_response(connection)[0])


def slow_reader(proxy: Proxy, options: str, pause: int) -> Facts:
    def answer(connection: Http1, _: Message) -> bool:
        connection.send(response(body=LARGE * 16))
        return True

    command = ["curl", "--silent", *options.split(), "--cacert", proxy.ca_file]
    command += ["--resolve", f"http1.test:443:{proxy.address}", f"https://http1.test{on_http1(answer)}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as curl:
        time.sleep(pause)
        return {"is complete": str(len(curl.communicate()[0]) == len(LARGE) * 16)}


def many_streams(proxy: Proxy) -> Facts:
    """The backend answers only when it has all requests. A client sends no more than the proxy allows."""
    barrier = threading.Barrier(CONCURRENT_STREAMS, timeout=60)

    def answer_together(connection: Http1, _: Message) -> bool:
        with suppress(threading.BrokenBarrierError):
            barrier.wait()
        connection.send(response())
        return True

    connection, path = proxy.connect_http2("http1.test"), on_http1(answer_together)
    connection.receive()
    count = min(CONCURRENT_STREAMS, connection.state.remote_settings.max_concurrent_streams)
    for index in range(count):
        connection.send(2 * index + 1, with_request_line(Message(), "http1.test", path))
    while count:
        count -= len(connection.receive())
    return {"are concurrent": str(not barrier.broken)}


def cancelled_streams(proxy: Proxy) -> Facts:
    """As a browser does when it leaves a page."""
    connection, path = proxy.connect_http2("http1.test"), on_http1(echo_body)
    head = with_request_line(Message(), "http1.test", path)
    for stream_id in range(1, 120, 2):
        connection.state.send_headers(stream_id, head.headers, end_stream=True)
        connection.state.reset_stream(stream_id)
    connection.send(121, head)
    while 121 not in connection.receive():
        pass
    return outcome(connection.messages[121])


def call(proxy: Proxy, messages: list[bytes], metadata: list[tuple[str, str | bytes]]) -> Facts:
    credentials = grpc.ssl_channel_credentials(Path(proxy.ca_file).read_bytes())
    options = [("grpc.ssl_target_name_override", "grpc.test"), ("grpc.use_local_subchannel_pool", 1)]
    with grpc.secure_channel(f"{proxy.address}:443", credentials, options) as channel:
        stream = channel.stream_stream("/test/Echo")(iter(messages), metadata=metadata, timeout=TIMEOUT_SECONDS)
        received: list[bytes] = []
        with suppress(grpc.RpcError):
            received.extend(stream)
        return {
            "messages": digest(b"|".join(received)),
            "status": f"{stream.code()} {digest((stream.details() or '').encode())}",
            "trailers": str([value for key, value in stream.trailing_metadata() if key == "probe-bin"]),
        }


EXCHANGES: dict[str, Exchange] = {
    "Expect: 100-continue": expect_continue,
    "an early response": early_response,
    "pipelining": pipelining,
    "keep-alive with HTTP/1.0": partial(
        keep_alive, pause=0, line="GET PATH HTTP/1.0", headers="Connection: keep-alive\r\n"
    ),
    "keep-alive for 65 seconds": partial(keep_alive, pause=65, line="GET PATH HTTP/1.1", headers=""),
    "a half-closed client": half_closed_client,
    "upgrade to a WebSocket": partial(upgrade, protocol="websocket"),
    "upgrade to SPDY": partial(upgrade, protocol="SPDY/3.1"),
    "upgrade with a half-closed client": partial(upgrade, protocol="tcp", closes_half=True),
    "a quiet upgrade": partial(upgrade, protocol="websocket", pause=QUIET_SECONDS),
    "a quiet upload": quiet_upload,
    "a slow reader with HTTP/1.1": partial(slow_reader, options="--http1.1 --limit-rate 100k", pause=0),
    "a slow reader with HTTP/2": partial(slow_reader, options="--http2 --limit-rate 100k", pause=0),
    "a quiet reader with HTTP/2": partial(slow_reader, options="--http2", pause=QUIET_SECONDS),
    "many streams": many_streams,
    "many cancelled streams": cancelled_streams,
    "gRPC with metadata": partial(call, messages=[b"a", b"b"], metadata=[("probe-bin", b"\x00\xff")]),
    "gRPC with large messages": partial(call, messages=[LARGE.encode() * 3] * 3, metadata=[]),
    "gRPC with only an error": partial(call, messages=[], metadata=[("error", "missing")]),
    "gRPC with a long error": partial(call, messages=[b"a"], metadata=[("error", "a" * 3000)]),
    "a quiet gRPC call": partial(call, messages=[b"a", b"b"], metadata=[("pause", str(QUIET_SECONDS))]),
}
CLIENTS: dict[str, str | Message] = {"HTTP/1.1": request(), "HTTP/2": Message()}
for version, message in CLIENTS.items():
    EXCHANGES[f"a quiet backend before its response to {version}"] = partial(
        quiet_backend, client=message, first_part="", second_part=response()
    )
    EXCHANGES[f"a quiet backend within its response to {version}"] = partial(
        quiet_backend, client=message, first_part=f"HTTP/1.1 200 OK\r\n{CHUNKED}\r\n1\r\na\r\n", second_part=chunked("b")
    )
