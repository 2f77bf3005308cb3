"""Sends generated requests for generated route tables through our ingress and a judge, and checks invariant.py.

Each round has one judge, and depends only on the seed and its number.
"""

import argparse
import json
import socket
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

import echo
import harmless
import ingress_nginx
from cluster import HTPASSWD, Cluster
from harmless import Case
from http1 import Http1
from invariant import Outcome, Refused, Served, difference
from spellings import LOGIN, Request, generate_request
from tables import USERS_SECRET, Judge, Site, generate_sites, marker_site

JUDGES: list[Judge] = ["nginx", "traefik"]
SITES_PER_ROUND = 20
REQUESTS_PER_SITE = 50
CLIENT_THREADS = 4
# Far more than an idle machine needs.
TIMEOUT_SECONDS = 120
POLL_SECONDS = 0.1
# The log has all failures.
MAX_PRINTED_FAILURES = 5
# An ingress that refuses everything would keep the invariant. Ours must serve this share of what a judge serves, and
# both must serve this share of all requests.
MIN_SHARE_OF_JUDGE, MIN_SHARE_OF_ALL = 0.5, 0.15

BOTH, ONLY_JUDGE, NEITHER, FAILED = "served by both", "served only by the judge", "refused by both", "FAILED"


class Client:
    """Keeps a connection to a proxy open."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.connection: Http1 | None = None

    def send(self, request: Request) -> Outcome:
        is_reused = self.connection is not None
        self.connection = self.connection or Http1(socket.create_connection((self.address, 80), TIMEOUT_SECONDS))
        try:
            self.connection.send(str(request))
            response = self.connection.read_head()
        except ConnectionError:
            self.close()
            return self.send(request) if is_reused else Refused("closed")
        self.connection.read_body(response)
        if "close" in response.header("connection"):
            self.close()
        return Served(**json.loads(response.body)) if response.start == echo.ECHO_STATUS else Refused(response.start)

    def close(self) -> None:
        if self.connection:
            self.connection.close()
        self.connection = None


@dataclass
class Results:
    # The number of requests with each verdict, or with each reason for a difference.
    counts: Counter[str] = field(default_factory=Counter)
    failures: list[Case] = field(default_factory=list)


def compare(judge: Judge, site: Site, requests: list[Request], addresses: dict[str, str]) -> Results:
    results = Results()
    with closing(Client(addresses["ours"])) as our_client, closing(Client(addresses[judge])) as judge_client:
        for request in requests:
            ours, theirs = our_client.send(request), judge_client.send(request)
            if isinstance(ours, Refused):
                results.counts[NEITHER if isinstance(theirs, Refused) else f"{ONLY_JUDGE}; ours: {ours.status}"] += 1
            elif found := difference(ours, theirs):
                case = Case(judge, site, request, ours, theirs, found, judge_client.send)
                reason = harmless.reason(case)
                results.counts[f"intended: {reason}" if reason else FAILED] += 1
                if not reason:
                    results.failures.append(case)
            else:
                results.counts[BOTH] += 1
    return results


def wait_for_marker(proxy: str, address: str, marker: Site) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            with closing(Client(address)) as client:
                outcome = client.send(Request("", "/", "", marker.host, [LOGIN]))
        except ConnectionError:
            outcome = Refused("closed")
        if isinstance(outcome, Served) and outcome.service == marker.ingresses[0].routes[0].service:
            return
        if time.monotonic() > deadline:
            raise TimeoutError(f"{proxy} does not serve {marker.host}: {outcome}")
        time.sleep(POLL_SECONDS)


@contextmanager
def run_nginx(options: argparse.Namespace, sites: list[Site]) -> Iterator[None]:
    """After a reload, the old configuration would still get some connections."""
    endpoints = {service: f"{options.backends}:{port}" for service, port in echo.PORTS.items()}
    Path("servers.conf").write_text(ingress_nginx.configuration(sites, endpoints))
    nginx = ["nginx", "-p", str(Path.cwd()), "-c", "nginx.conf", "-e", "stderr"]
    with subprocess.Popen(["nsenter", f"--net={options.nginx_netns}", *nginx]) as process:
        try:
            yield
        finally:
            process.kill()


def run_round(options: argparse.Namespace, cluster: Cluster, number: int, judge: Judge) -> list[Results]:
    rng = Random(f"{options.seed} {number}")
    sites = generate_sites(rng, judge, f"r{number}", SITES_PER_ROUND)
    requests = [[generate_request(rng, site) for _ in range(REQUESTS_PER_SITE)] for site in sites]
    marker = marker_site(judge, f"r{number}")
    cluster.create_round(judge, [*sites, marker])
    addresses = {proxy: getattr(options, proxy) for proxy in ("ours", judge)}
    with run_nginx(options, [*sites, marker]) if judge == "nginx" else nullcontext():
        for proxy, address in addresses.items():
            wait_for_marker(proxy, address, marker)
        with ThreadPoolExecutor(CLIENT_THREADS) as pool:
            jobs = [pool.submit(compare, judge, site, batch, addresses) for site, batch in zip(sites, requests)]
    cluster.delete_round(judge)
    return [job.result() for job in jobs]


def describe(case: Case, replay: str) -> str:
    lines = [
        f"FAILED: {case.difference}",
        f"  request: {str(case.request)!r}",
        f"  ours: {case.ours}",
        f"  {case.judge}: {case.theirs}",
        *(f"  {json.dumps(manifest)}" for manifest in case.site.manifests(case.judge)),
        f"  to reproduce: {replay}",
    ]
    return "\n".join(lines)


def report(judge: Judge, counts: Counter[str]) -> bool:
    """Prints the counts, and returns whether they pass."""
    print(f"{counts.total()} requests beside {judge}:")
    for verdict, count in counts.most_common():
        print(f"{count:8} {verdict}")
    only_judge = sum(count for verdict, count in counts.items() if verdict.startswith(ONLY_JUDGE))
    needed = max(MIN_SHARE_OF_JUDGE * (counts[BOTH] + only_judge), MIN_SHARE_OF_ALL * counts.total())
    if counts[BOTH] < needed:
        print(f"FAILED: fewer than {needed:.0f} requests were {BOTH}, so the run has shown little")
    return counts[BOTH] >= needed and not counts[FAILED]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("api", "backends", "ours", *JUDGES, "nginx-netns", "out"):
        parser.add_argument(f"--{name}", required=True)
    for name in ("seed", "requests", "first-round"):
        parser.add_argument(f"--{name}", type=int, required=True)
    options = parser.parse_args()
    if options.requests < 1:
        parser.error("--requests must be positive")
    echo.start()
    Path(USERS_SECRET).write_text(HTPASSWD)
    cluster = Cluster(options.api)
    cluster.create_backends(options.backends)

    counts: dict[Judge, Counter[str]] = {}
    failed_sites = 0
    per_round = SITES_PER_ROUND * REQUESTS_PER_SITE
    with Path(options.out).open("w", buffering=1) as log:
        for number, _ in enumerate(range(0, options.requests, per_round), options.first_round):
            judge = JUDGES[number % len(JUDGES)]
            replay = f"make ingress-generated SEED={options.seed} FIRST_ROUND={number} REQUESTS={per_round}"
            try:
                all_results = run_round(options, cluster, number, judge)
            except Exception as error:
                error.add_note(f"to reproduce: {replay}")
                raise
            for results in all_results:
                counts.setdefault(judge, Counter()).update(results.counts)
                for case in results.failures:
                    print(describe(case, replay), file=log)
                if results.failures and failed_sites < MAX_PRINTED_FAILURES:
                    failed_sites += 1
                    print(describe(min(results.failures, key=lambda case: len(str(case.request))), replay))
    passed = [report(judge, judge_counts) for judge, judge_counts in counts.items()]
    if failed_sites:
        print(f"all failures are in {options.out}")
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
