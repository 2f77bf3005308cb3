"""Abuses an API server in one way for some seconds, or works beside that as anybody does: abuse.py KIND SECONDS.

KUBECONFIG says where the server is, and TOKENS names a file with a token on each line, of users who may do everything.
The first one's is the abuser's, the second one's the neighbour's. It opens at most 1,000 connections, and ends in time.
With TIMES, the neighbour adds the milliseconds of each request to the file of that name.
"""

import base64, collections, http.client, json, os, re, select, socket, ssl, struct, sys, threading, time

KIND, SECONDS = sys.argv[1], float(sys.argv[2])
CONFIG = open(os.environ["KUBECONFIG"]).read()
HOST, PORT = re.search(r"server: \"?https://\[?([^\]\s\"]+?)\]?:(\d+)", CONFIG).groups()
AUTHORITY = base64.b64decode(re.search(r"certificate-authority-data: \"?([\w+/=]+)", CONFIG).group(1)).decode()
TOKENS = open(os.environ["TOKENS"]).read().split()
MAPS = "/api/v1/namespaces/default/configmaps"
END = time.monotonic() + SECONDS

seen, lock = collections.Counter(), threading.Lock()


def count(what, by=1):
    with lock:
        seen[what] += by


def tls(protocol):
    context = ssl.create_default_context(cadata=AUTHORITY)
    context.set_alpn_protocols([protocol])
    return context


def connect(protocol):
    return tls(protocol).wrap_socket(socket.create_connection((HOST, int(PORT)), timeout=10), server_hostname=HOST)


def client():
    return http.client.HTTPSConnection(HOST, int(PORT), timeout=30, context=tls("http/1.1"))


def ask(connection, method, path, body=None, token=TOKENS[0], form="application/json"):
    connection.request(method, path, body, {"authorization": "Bearer " + token, "content-type": form})
    answer = connection.getresponse()
    said = answer.read()
    if answer.status == 429 and not json.loads(said)["details"]["retryAfterSeconds"]:
        count("refused without a word when to come again")
    return answer.status, said


def frame(kind, flags, stream, payload=b""):
    return struct.pack(">I", len(payload))[1:] + bytes([kind, flags]) + struct.pack(">I", stream) + payload


def text(value):
    """A string as HPACK has it, without Huffman's code."""
    if len(value) < 127:
        return bytes([len(value)]) + value
    out, rest = [127], len(value) - 127
    while rest >= 128:
        out.append(rest % 128 + 128)
        rest //= 128
    return bytes(out + [rest]) + value


def watches(user):
    """A thousand on one connection, as a client has them."""
    sock = connect("h2")
    path = b"/api/v1/namespaces/default/pods?watch=1&resourceVersion=0"
    head = b"\x82\x87\x04" + text(path) + b"\x01" + text(HOST.encode())
    head += b"\x0f\x08" + text(b"Bearer " + TOKENS[user].encode())
    sock.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(4, 0, 0) + frame(8, 0, 0, struct.pack(">I", 1 << 30)))
    sock.sendall(b"".join(frame(1, 5, 2 * i + 1, head) for i in range(1000)))
    sock.settimeout(1)
    data = b""
    while time.monotonic() < END:
        try:
            piece = sock.recv(1 << 16)
        except TimeoutError:
            continue
        if not piece:
            return count("connections lost")
        data += piece
        while len(data) >= 9 and len(data) >= 9 + int.from_bytes(data[:3], "big"):
            size, kind, flags = int.from_bytes(data[:3], "big"), data[3], data[4]
            payload, data = data[9 : 9 + size], data[9 + size :]
            if kind == 1:
                # 0x88 is `:status: 200`.
                count("open" if payload[:1] == b"\x88" and not flags & 1 else "refused")
            elif kind == 6 and not flags & 1:
                sock.sendall(frame(6, 1, 0, payload))


def tokens(user):
    """Tokens of a known account with signatures that are none, each another one."""
    connection, n = client(), 0
    claims = TOKENS[0].rsplit(".", 1)[0]
    while time.monotonic() < END:
        n += 1
        count(ask(connection, "GET", MAPS, token=f"{claims}.{n * 100 + user:086d}")[0])


def hellos(_):
    """Handshakes that cost the server a signature, and go no further."""
    into, out = ssl.MemoryBIO(), ssl.MemoryBIO()
    try:
        tls("h2").wrap_bio(into, out, server_hostname=HOST).do_handshake()
    except ssl.SSLWantReadError:
        hello = out.read()
    while time.monotonic() < END:
        try:
            with socket.create_connection((HOST, int(PORT)), timeout=5) as sock:
                sock.sendall(hello)
                count("answered" if sock.recv(100) else "closed")
        except OSError as error:
            count(type(error).__name__)


def hold(request, more):
    """A hundred connections that have asked for something, and do nothing more but to drip, if that."""
    sockets = []
    for _ in range(100):
        try:
            sockets.append(connect("http/1.1"))
            sockets[-1].sendall(request)
        except OSError as error:
            count(type(error).__name__)
    while time.monotonic() < END:
        time.sleep(0.5)
        for sock in list(sockets) if more else []:
            try:
                sock.sendall(more)
                if select.select([sock], [], [], 0)[0] and not sock.recv(100):
                    raise OSError
            except OSError:
                sockets.remove(sock)
                count("closed")
    count("open at the end", len(sockets))


def headers(_):
    hold(b"GET /api HTTP/1.1\r\nhost: x\r\n", b"x: y\r\n")


def unread(_):
    hold(f"GET /openapi/v2 HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {TOKENS[0]}\r\n\r\n".encode(), b"")


def flood(_):
    connection = client()
    while time.monotonic() < END:
        try:
            count(ask(connection, "GET", MAPS)[0])
        except OSError as error:
            count(type(error).__name__)
            connection = client()


def bodies(_):
    def nested(n, start, end, inner=""):
        return start * n + inner + end * n

    anchors = "a0: &a0 [x]\n" + "".join(f"a{i}: &a{i} [{','.join([f'*a{i - 1}'] * 9)}]\n" for i in range(1, 12))
    copies = [{"op": "copy", "from": "", "path": f"/x{i}"} for i in range(40)]
    tests = [{"op": "test", "path": "/data/a", "value": "1"}] * 30_000
    patch = "application/json-patch+json"
    ask(client(), "POST", MAPS, json.dumps({"metadata": {"name": "m"}, "data": {"a": "x" * 1000}}))
    for name, method, path, body, form in [
        ("huge", "POST", MAPS, "x" * (20 << 20), "application/json"),
        ("deep JSON", "POST", MAPS, nested(400_000, '{"a":', "}", "1"), "application/json"),
        ("deep YAML", "POST", MAPS, "data: " + nested(100_000, "[", "]"), "application/yaml"),
        ("YAML bomb", "POST", MAPS, anchors, "application/yaml"),
        ("protobuf", "POST", MAPS, b"k8s\0" + b"\x0a\xff\xff\xff\xff\x0f" * 1000, "application/vnd.kubernetes.protobuf"),
        ("many operations", "PATCH", MAPS + "/m", json.dumps(tests), patch),
        ("doubling copies", "PATCH", MAPS + "/m", json.dumps(copies), patch),
        ("deep merge", "PATCH", MAPS + "/m", nested(400_000, '{"a":', "}", "1"), "application/merge-patch+json"),
        ("long selector", "GET", MAPS + "?labelSelector=" + "a%3Db," * 9000 + "a", None, "application/json"),
    ]:
        begun = time.monotonic()
        status, said = ask(client(), method, path, body, form=form)
        took, said = (time.monotonic() - begun) * 1000, json.loads(said)
        print(f"  {name}: {status} {said.get('message', '')[:90]!r} in {took:.0f} ms")
        if not (method == "GET" or 400 <= status < 500 and said["kind"] == "Status"):
            count("odd answers")


def work(_):
    """Makes objects, reads them and deletes them, one after the other; none may be lost."""
    connection, times = client(), []
    while time.monotonic() < END:
        name = f"work-{os.getpid()}-{len(times)}"
        made = json.dumps({"metadata": {"name": name}, "data": {"a": name}})
        for method, path, body in [("POST", MAPS, made), ("GET", f"{MAPS}/{name}", None), ("DELETE", f"{MAPS}/{name}", None)]:
            begun = time.monotonic()
            status, said = ask(connection, method, path, body, TOKENS[1])
            times.append((time.monotonic() - begun) * 1000)
            if status >= 300 or method == "GET" and json.loads(said)["data"]["a"] != name:
                count(f"{method} failed with {status}")
    if "TIMES" in os.environ:
        with open(os.environ["TIMES"], "a") as file:
            return print(*times, sep="\n", file=file)
    times.sort()
    p50, p99 = times[len(times) // 2], times[len(times) * 99 // 100]
    print(f"  somebody else: n={len(times)} p50={p50:.1f}ms p99={p99:.1f}ms max={times[-1]:.1f}ms")


THREADS = {watches: 10, tokens: 8, hellos: 4, headers: 10, unread: 5, flood: 32, bodies: 1, work: 1}
run = next(run for run in THREADS if run.__name__ == KIND)
threads = [threading.Thread(target=run, args=(user,)) for user in range(THREADS[run])]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
if seen:
    print(f"  {KIND}: " + ", ".join(f"{what} {n}" for what, n in sorted(seen.items(), key=str)))
sys.exit(run in (bodies, work) and bool(seen))
