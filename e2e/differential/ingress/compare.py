"""Runs each exchange through the three proxies. Fails if ours does what neither of the others does, without a reason."""

import argparse
import json
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import backends
import dialogues
import messages
from known import KNOWN
from wire import Facts, Proxy

PROXIES = ("ours", "nginx", "traefik")


def observe(exchange: messages.Exchange, proxy: Proxy) -> Facts:
    try:
        return exchange(proxy)
    except OSError as error:
        return {"failure": "timed out" if isinstance(error, TimeoutError) else "closed"}


def differences(ours: Facts, nginx: Facts, traefik: Facts) -> list[tuple[str, str]]:
    """Returns each subject with the three values."""
    found = []
    for subject in sorted(ours | nginx | traefik):
        own, *others = (facts.get(subject) for facts in (ours, nginx, traefik))
        if own not in others:
            found.append((subject, f"ours {own}, nginx {others[0]}, Traefik {others[1]}"))
    return found


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("ca", "out", *PROXIES):
        parser.add_argument(f"--{name}", required=True)
    parser.add_argument("names", nargs="*")
    options = parser.parse_args()
    proxies = [Proxy(getattr(options, name), options.ca) for name in PROXIES]
    server = backends.start()

    results: dict[str, list[Facts]] = {}
    # Most dialogues wait for minutes, so all run at once.
    for exchanges, threads in ((messages.EXCHANGES, 4), (dialogues.EXCHANGES, len(dialogues.EXCHANGES) * len(proxies))):
        selected = [name for name in exchanges if any(part in name for part in options.names or [""])]
        with ThreadPoolExecutor(threads) as pool:
            jobs = {name: [pool.submit(observe, exchanges[name], proxy) for proxy in proxies] for name in selected}
        results |= {name: [job.result() for job in three] for name, three in jobs.items()}
    server.stop(0)
    Path(options.out).write_text(json.dumps({name: dict(zip(PROXIES, three)) for name, three in results.items()}, indent=1))

    unlisted, used = 0, set()
    for name, three in results.items():
        if all("failure" in facts for facts in three):
            unlisted += 1
            print(f"FAILED: {name}: works through no proxy")
        for subject, values in differences(*three):
            reasons = {why for exchange, fact, why in KNOWN if re.search(exchange, name) and re.search(fact, subject)}
            used |= reasons
            if not reasons:
                unlisted += 1
                print(f"FAILED: {name}: {subject}: {values}")
    unused = [] if options.names else [why for _, _, why in KNOWN if why not in used]
    for reason in unused:
        print(f"FAILED: known.py lists a difference that did not occur: {reason}")
    print(f"{len(results)} exchanges, {len(used)} known kinds of difference, {unlisted} unlisted differences")
    return 1 if unlisted or unused or not results else 0


if __name__ == "__main__":
    sys.exit(main())
