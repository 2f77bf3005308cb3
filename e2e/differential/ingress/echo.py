"""The backends and the auth server of the generated tables. A backend responds with the request that it got."""

import json
import socket
from contextlib import suppress
from functools import partial

from http1 import Http1, Message, listen
from spellings import SESSION
from tables import AUTH_SERVICE, BACKENDS, DEFAULT_BACKEND, ROLE_HEADER, USER_HEADER

PORTS = {service: 8100 + index for index, service in enumerate([*BACKENDS, DEFAULT_BACKEND])}
# Traefik runs outside the cluster, and connects to this address as if it were the Service's.
PORTS[AUTH_SERVICE] = 80
# No proxy responds with this status by itself.
ECHO_STATUS = "203"


def authorize(request: Message) -> str:
    """Like many auth servers, this compares the path as the proxy reports it."""
    _, judge, policy, *arguments = request.start.partition("?")[0].split("/")
    if judge == "nginx":
        path = "/" + request.header("x-original-url").partition("://")[2].partition("/")[2]
    else:
        path = request.header("x-forwarded-uri")
    match policy:
        case "cookie" if SESSION[1] in request.header("cookie"):
            return f"200 OK\r\n{USER_HEADER}: from-auth"
        case "role" if request.header(ROLE_HEADER.lower()) not in ("", "guest"):
            return "200 OK"
        case "deny" if not path.startswith(f"/{arguments[0]}"):
            return "200 OK"
        case _:
            return "403 Forbidden"


def serve(service: str, stream: socket.socket) -> None:
    connection = Http1(stream)
    with suppress(OSError):
        while True:
            request = connection.read_head()
            connection.read_body(request)
            if service == AUTH_SERVICE:
                head, body = authorize(request), ""
            else:
                target = request.start.partition(" ")[2]
                head = f"{ECHO_STATUS} Echo"
                body = json.dumps({"service": service, "target": target, "headers": request.headers})
            connection.send(f"HTTP/1.1 {head}\r\nContent-Length: {len(body)}\r\n\r\n{body}")
    connection.close()


def start() -> None:
    for service, port in PORTS.items():
        listen(port, partial(serve, service))
