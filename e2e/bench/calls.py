"""Asks a web server for its page, each time on a new connection, and counts what fails: calls.py ADDRESS PORT COUNT CALLERS.

It ends after COUNT requests, on SIGTERM, or when its time is over. No request is repeated. `outage` is the longest time from a
request that failed to the start of the next one that did not; `connect` is the median time that a connection took to open.
"""

import collections, signal, socket, statistics, sys, threading, time

AT, COUNT, CALLERS = (sys.argv[1], int(sys.argv[2])), int(sys.argv[3]), int(sys.argv[4])
END = time.monotonic() + 150
PACE = 0.001 * CALLERS  # All together start 1,000 requests a second at most.
PATIENCE = 5  # Of a caller. A lost SYN is repeated after a second, which counts as slow.

Call = collections.namedtuple("Call", "begun connect pod failure")
calls, turns, stopped = [], iter(range(COUNT)), threading.Event()


def call(begun):
    try:
        with socket.socket() as connection:
            connection.settimeout(PATIENCE)
            connection.connect(AT)
            connect = time.monotonic() - begun
            connection.sendall(b"GET / HTTP/1.1\r\nHost: bench.test\r\nConnection: close\r\n\r\n")
            head, _, page = b"".join(iter(lambda: connection.recv(4096), b"")).partition(b"\r\n\r\n")
    except OSError as error:
        return Call(begun, None, None, error.strerror or str(error))
    if not head.startswith(b"HTTP/1.1 200") or not page:
        return Call(begun, None, None, head.split(b"\r\n")[0].decode() or "closed without an answer")
    return Call(begun, connect, page.split()[0], None)


def caller():
    for _ in turns:
        calls.append(call(begun := time.monotonic()))
        if stopped.wait(begun + PACE - time.monotonic()) or begun > END:
            return


signal.signal(signal.SIGTERM, lambda *_: stopped.set())
callers = [threading.Thread(target=caller) for _ in range(CALLERS)]
for thread in callers:
    thread.start()
for thread in callers:
    thread.join()

outage, down_since = 0, None
for made in sorted(calls):
    outage = max(outage, made.begun - (down_since or made.begun))
    down_since = made.failure and (down_since or made.begun)
failures = collections.Counter(made.failure for made in calls if made.failure)
connects = [made.connect for made in calls if not made.failure]
print(
    f"requests={len(calls)} failed={failures.total()} slow={sum(took > 1 for took in connects)} outage={outage * 1e3:.0f}ms",
    f"pods={len({made.pod for made in calls if made.pod})} connect={statistics.median(connects or [0]) * 1e6:.0f}us",
    *(f"({count} {why})" for why, count in failures.items()),
)
