"""Sends requests at a fixed rate until it is killed, each on a new connection to a random address of a random host.

Prints one line per request: its start as Unix time, then `ok` and the pod that responded, or `failed` and the cause.
A request that hangs does not delay the next one, and none is retried.
"""

import argparse
import random
import socket
import sys
import threading
import time


def fetch(host: str, port: int, timeout: float) -> str:
    """Returns the name of the pod that responded."""
    address = random.choice(socket.getaddrinfo(host, port, socket.AF_INET, socket.SOCK_STREAM))[4]
    with socket.socket() as connection:
        connection.settimeout(timeout)
        connection.connect(address)
        connection.sendall(b"GET / HTTP/1.1\r\nHost: bench.test\r\nConnection: close\r\n\r\n")
        head, _, body = connection.makefile("rb").read().decode().partition("\r\n\r\n")
    if not head.startswith("HTTP/1.1 200") or not body:
        raise ConnectionError(head.partition("\r\n")[0] or "empty response")
    return body.split()[0]


def request(host: str, port: int, timeout: float) -> None:
    started = time.time()
    try:
        pod = fetch(host, port, timeout)
        result = f"ok {pod}" if time.time() - started < timeout else "failed too slow"
    except OSError as error:
        result = f"failed {error}"
    sys.stdout.write(f"{started:.3f} {result}\n")
    sys.stdout.flush()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rate", type=float, default=25, help="requests per second")
    parser.add_argument("--timeout", type=float, default=1, help="seconds after which a request counts as failed")
    parser.add_argument("--port", type=int, default=80)
    parser.add_argument("hosts", nargs="+")
    args = parser.parse_args()
    while True:
        threading.Thread(target=request, args=(random.choice(args.hosts), args.port, args.timeout)).start()
        time.sleep(1 / args.rate)


if __name__ == "__main__":
    main()
