"""Exchanges of one request and one response, in each pair of HTTP versions."""

import re
from collections.abc import Callable
from functools import partial

from backends import on_http1, on_http2
from http1 import Headers, Http1, Message
from wire import Facts, Proxy, digest

Exchange = Callable[[Proxy], Facts]

# A proxy sets these for its own connection.
CONNECTION_HEADERS = {"host", "connection", "content-length", "transfer-encoding", "te", "trailer", "expect"}
LARGE = "0123456789abcdef" * 65536


def request(headers: str = "", body: str = "", line: str = "GET PATH HTTP/1.1") -> str:
    return f"{line}\r\nHost: HOST\r\n{headers}\r\n{body}"


def post(headers: str, body: str) -> str:
    return request(headers, body, "POST PATH HTTP/1.1")


def response(headers: str = "", body: str = "ok", status: str = "200 OK") -> str:
    return f"HTTP/1.1 {status}\r\nContent-Length: {len(body)}\r\n{headers}\r\n{body}"


def chunked(body: str, trailers: str = "") -> str:
    return f"{len(body):x}\r\n{body}\r\n0\r\n{trailers}\r\n"


def many_headers(count: int) -> str:
    return "".join(f"X-Many-{index}: a\r\n" for index in range(count))


CHUNKED = "Transfer-Encoding: chunked\r\n"
WITH_TRAILER = f"HTTP/1.1 200 OK\r\n{CHUNKED}Trailer: X-Sum\r\n\r\n" + chunked("ok", "X-Sum: 1\r\n")

REQUESTS = {
    "GET": request(),
    "HTTP/1.0": request(line="GET PATH HTTP/1.0"),
    "capitalized names": request("Authorization: Bearer x\r\nX-Api-Key: 1\r\n"),
    "other spellings": request("SOAPAction: a\r\nx-lower: b\r\n"),
    "repeated headers": request("Accept: a/b\r\nAccept: c/d\r\nX-Empty:\r\n"),
    "a name with an underscore": request("X_Under: 1\r\n"),
    "a name with a space": request("X Space: 1\r\n"),
    "a value in Latin-1": request("X-Name: J\xfcrgen\r\n"),
    "a folded value": request("X-Folded: a\r\n b\r\n"),
    "120 headers": request(many_headers(120)),
    "500 headers": request(many_headers(500)),
    "a large cookie": request(f"Cookie: a={'b' * 7000}\r\n"),
    "hop-by-hop headers": request("Connection: X-Hop\r\nX-Hop: 1\r\nKeep-Alive: 5\r\nProxy-Connection: keep-alive\r\n"),
    "credentials for a proxy": request("Proxy-Authorization: Basic eDp5\r\nProxy: http://proxy.test\r\n"),
    "a length": post(f"Content-Length: {len(LARGE)}\r\n", LARGE),
    "chunks": post(CHUNKED, chunked(LARGE)),
    "chunks and a length": post(f"Content-Length: 1\r\n{CHUNKED}", chunked("body")),
    "trailers": post(f"{CHUNKED}Trailer: X-Sum\r\n", chunked("body", "X-Sum: 1\r\n")),
    "no length": post("", ""),
    "GET with a body": request("Content-Length: 4\r\n", "body"),
    "PROPFIND": request(line="PROPFIND PATH HTTP/1.1"),
    "an absolute target": request(line="GET http://HOSTPATH HTTP/1.1"),
    "escapes": request(line="GET PATH/a%2Fb%20c%zz;d?e=%26+f HTTP/1.1"),
    "valid escapes": request(line="GET PATH/a%2Fb%20c;d?e=%26+f&&g HTTP/1.1"),
    "empty and dot segments": request(line="GET PATH//a/./b/../c HTTP/1.1"),
    "quotes and braces": request(line='GET PATH/[a]?q={"b":"<c>"}|^ HTTP/1.1'),
    "an empty query": request(line="GET PATH? HTTP/1.1"),
    "a long target": request(line=f"GET PATH?{'a' * 7000} HTTP/1.1"),
    "two spaces in the request line": request(line="GET  PATH HTTP/1.1"),
    "line feeds alone": request().replace("\r", ""),
    "no host": "GET PATH HTTP/1.1\r\n\r\n",
    "two hosts": request("Host: other.test\r\n"),
}

RESPONSES = {
    "capitalized names": response("X-Api-Key: 1\r\nContent-Type: text/plain\r\n"),
    "other spellings": response("ETag: a\r\nWWW-Authenticate: b\r\nx-lower: c\r\n"),
    "repeated headers": response("Set-Cookie: a=1\r\nSet-Cookie: b=2\r\nX-Empty:\r\n"),
    "a name with a space": response("X Space: 1\r\n"),
    "120 headers": response(many_headers(120)),
    "a large header": response(f"X-Large: {'a' * 30000}\r\n"),
    "hop-by-hop headers": response("Connection: X-Hop\r\nX-Hop: 1\r\nKeep-Alive: timeout=5\r\n"),
    "a length": response(body=LARGE),
    "chunks": f"HTTP/1.1 200 OK\r\n{CHUNKED}\r\n{chunked(LARGE)}",
    "HTTP/1.0 until the close": "HTTP/1.0 200 OK\r\n\r\nbody",
    "trailers": WITH_TRAILER,
    "too few bytes": response(body=LARGE)[:-10],
    "no last chunk": f"HTTP/1.1 200 OK\r\n{CHUNKED}\r\n{chunked(LARGE)}"[:-5],
    "204": "HTTP/1.1 204 No Content\r\n\r\n",
    "304": "HTTP/1.1 304 Not Modified\r\nContent-Length: 9\r\n\r\n",
    "an unknown status": response(status="599 Own Reason"),
    "a redirect": response("Location: http://http1.test:8001/a\r\n", status="302 Found"),
    "103": "HTTP/1.1 103 Early Hints\r\nLink: </a>; rel=preload\r\n\r\n" + response(),
    "an unrequested 100": "HTTP/1.1 100 Continue\r\n\r\n" + response(),
    "line feeds alone": response().replace("\r", ""),
    "nothing": "",
}

HTTP2_REQUESTS = {
    "GET": Message(),
    "names": Message(headers=[("authorization", "Bearer x"), ("x-api-key", "1")]),
    "split cookies": Message(headers=[("cookie", "a=1"), ("cookie", "b=2")]),
    "120 headers": Message(headers=[(f"x-many-{index}", "a") for index in range(120)]),
    "a body without a length": Message(body=LARGE.encode()),
    "trailers": Message(headers=[("te", "trailers")], body=b"body", trailers=[("x-sum", "1")]),
}

HTTP2_RESPONSES = {
    "names": Message(headers=[("x-api-key", "1"), ("set-cookie", "a=1"), ("set-cookie", "b=2")], body=b"ok"),
    "a large header": Message(headers=[("x-large", "a" * 30000)], body=b"ok"),
    "a large body": Message(body=LARGE.encode()),
    "trailers": Message(body=b"ok", trailers=[("x-sum", "1")]),
}


def names_in(message: str | Message) -> list[str]:
    if isinstance(message, Message):
        names = [name for name, _ in message.headers]
    else:
        names = re.findall(r"^([A-Za-z][\w -]*):", message[:40000], re.MULTILINE)
    return [name.lower() for name in names if name.lower() not in CONNECTION_HEADERS]


def describe(receiver: str, received: Message, sent: str | Message) -> Facts:
    """Covers only the headers that were sent: each proxy adds others."""
    facts = {f"{receiver}: start": digest(re.sub(r"/e1\d{5}", "/PATH", received.start).encode("latin-1"))}
    if not received.start or received.start in ("400", "404", "431", "500", "501", "502"):
        return facts
    fields = [(name, value) for name, value in received.headers if name.lower() in names_in(sent)]
    for group in {name.rstrip("0123456789") for name in names_in(sent)}:
        found = [(name, value) for name, value in fields if name.lower().rstrip("0123456789") == group]
        facts[f"{receiver}: value of {group}"] = digest("|".join(value for _, value in found).encode("latin-1"))
        facts[f"{receiver}: spelling of {group}"] = found[0][0].rstrip("0123456789") if found else ""
    return facts | {
        f"{receiver}: body": digest(received.body) if received.is_complete else "incomplete",
        f"{receiver}: trailers": str([(name.lower(), value) for name, value in received.trailers]),
    }


def read_response(connection: Http1, *, has_body: bool = True) -> tuple[Message, list[str]]:
    """Returns the final response, and the codes of the interim ones."""
    interim: list[str] = []
    while (received := connection.read_head()).start in ("100", "102", "103"):
        interim.append(received.start)
    if has_body and received.start not in ("204", "304"):
        connection.read_body(received)
    else:
        received.is_complete = True
    return received, interim


def send(proxy: Proxy, host: str, path: str, message: str | Message) -> tuple[Message, list[str]]:
    """Sends text as it is, and a `Message` by HTTP/2."""
    if isinstance(message, str):
        http1 = Http1(proxy.connect())
        http1.send(message.replace("HOST", host).replace("PATH", path))
        return read_response(http1, has_body=not message.startswith("HEAD"))
    http2 = proxy.connect_http2(host)
    http2.send(1, with_request_line(message, host, path))
    while 1 not in http2.receive():
        pass
    return http2.messages[1], http2.interim


def with_request_line(message: Message, host: str, path: str) -> Message:
    method = "POST" if message.body else "GET"
    line: Headers = [(":method", method), (":scheme", "https"), (":authority", host), (":path", path)]
    return Message(headers=line + message.headers, body=message.body, trailers=message.trailers)


def exchange(sent: str | Message, answer: str | Message, proxy: Proxy) -> Facts:
    seen = [Message()]

    def answer_http1(connection: Http1, received: Message) -> bool:
        connection.read_body(received)
        seen.append(received)
        if "Connection:" in str(answer):
            connection.send(str(answer))
            return True
        # nginx takes an interim response for the final one, so its connection must end.
        connection.send(re.sub(r"(HTTP/1.1 [2-5].*\n)", "\\1Connection: close\r\n", str(answer), count=1))
        return False

    def answer_http2(received: Message) -> Message:
        assert isinstance(answer, Message)
        seen.append(received)
        return Message(headers=[(":status", "200"), *answer.headers], body=answer.body, trailers=answer.trailers)

    if isinstance(answer, str):
        received, interim = send(proxy, "http1.test", on_http1(answer_http1), sent)
    else:
        received, interim = send(proxy, "http2.test", on_http2(answer_http2), sent)
    return describe("backend", seen[-1], sent) | describe("client", received, answer) | {"interim": str(interim)}


def pairs() -> dict[str, tuple[str | Message, str | Message]]:
    found: dict[str, tuple[str | Message, str | Message]] = {
        "HEAD": (request(line="HEAD PATH HTTP/1.1"), response(body=LARGE).removesuffix(LARGE)),
        "trailers that the client asks for": (request("TE: trailers\r\n"), WITH_TRAILER),
    }
    backends: dict[str, str | Message] = {"HTTP/1": response(), "HTTP/2": Message(body=b"ok")}
    clients: dict[str, str | Message] = {"HTTP/1.0": REQUESTS["HTTP/1.0"], "HTTP/1.1": request(), "HTTP/2": Message()}
    for backend, answer in backends.items():
        found |= {f"HTTP/1 request to {backend}: {name}": (sent, answer) for name, sent in REQUESTS.items()}
        found |= {f"HTTP/2 request to {backend}: {name}": (sent, answer) for name, sent in HTTP2_REQUESTS.items()}
    for client, sent in clients.items():
        found |= {f"HTTP/1 response to {client}: {name}": (sent, answer) for name, answer in RESPONSES.items()}
        found |= {f"HTTP/2 response to {client}: {name}": (sent, answer) for name, answer in HTTP2_RESPONSES.items()}
    return found


EXCHANGES: dict[str, Exchange] = {name: partial(exchange, *pair) for name, pair in pairs().items()}
