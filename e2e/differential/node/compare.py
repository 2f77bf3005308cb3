"""Runs each generated pod on both nodes of run.sh, and fails on a difference that known.py does not list."""

import argparse
import json
import sys
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from client import Client
from images import Image
from known import ABSENT, Difference, reason_for
from observe import OURS, REFERENCE, SERVER, Run
from pods import CONFIG_MAP, Case

# Nodes send events in the background.
EVENT_ATTEMPTS = 5


def prepare(cases: list[Case], api: Client) -> None:
    Image("pause", "latest", {"Entrypoint": ["/bin/sleep", "1000000"]}).push()
    Image("library/generated", "volume", {}, ["modes", "devices"]).push()
    for image in {case.image.tag: case.image for case in cases}.values():
        image.push()
    for node in OURS, REFERENCE:
        api.call("POST", "/api/v1/namespaces", {"metadata": {"name": node.namespace}})
        root = f"/api/v1/namespaces/{node.namespace}"
        api.call("POST", f"{root}/configmaps", {"metadata": {"name": "data"}, "data": CONFIG_MAP})
        api.call("POST", f"{root}/secrets", {"metadata": {"name": "data"}, "stringData": {"file": "text"}})
        for path in "serviceaccounts/default", "configmaps/kube-root-ca.crt":
            while "NotFound" in api.text("GET", f"{root}/{path}"):
                time.sleep(0.1)


def compare(case: Case, options: argparse.Namespace) -> tuple[str, list[Difference]]:
    """Returns the pod's outcome on the reference, and the differences."""
    ours, reference = runs = [Run(case, node, options.cluster, options.timeout) for node in (OURS, REFERENCE)]
    with ThreadPoolExecutor() as pool:
        list(pool.map(Run.observe, runs))
    for _ in range(EVENT_ATTEMPTS):
        if ours.facts["events"] != reference.facts["events"]:
            time.sleep(1)
            ours.record_events()
            reference.record_events()
    for run in runs:
        run.delete()
    keys = ours.facts.keys() | reference.facts.keys()
    if ours.facts["outcome"] != reference.facts["outcome"]:
        keys = {"outcome"}
    pairs = [Difference(case, key, ours.facts.get(key, ABSENT), reference.facts.get(key, ABSENT)) for key in keys]
    differences = [it for it in pairs if it.ours != it.reference]
    if not all(map(reason_for, differences)):
        details = {run.node.name: {"facts": run.facts, "warnings": sorted(run.warnings)} for run in runs}
        details |= {"spec": case.spec, "image": vars(case.image)}
        (options.out / f"{case.name}.json").write_text(json.dumps(details, indent=1))
    return reference.facts["outcome"], differences


def report(differences: list[Difference]) -> int:
    """Returns the number of pods with an unlisted difference."""
    known: dict[str, set[int]] = defaultdict(set)
    unlisted: dict[str, list[Difference]] = defaultdict(list)
    for difference in differences:
        if reason := reason_for(difference):
            known[reason].add(difference.case.seed)
        else:
            unlisted[difference.key].append(difference)
    for reason, seeds in known.items():
        print(f"known, in {len(seeds)} pods: {reason}")
    for key, group in sorted(unlisted.items()):
        for it in {(it.ours, it.reference): it for it in group}.values():
            print(f"DIFFERS in {it.case.name}: {key}: {it.ours:.200} | reference: {it.reference:.200}")
    return len({it.case.seed for group in unlisted.values() for it in group})


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cluster", type=Path, required=True)
    parser.add_argument("--out", type=Path, required=True)
    parser.add_argument("--seed", type=int, required=True, help="that of the first pod")
    parser.add_argument("--pods", type=int, default=1000)
    parser.add_argument("--jobs", type=int, default=24, help="pods at a time")
    parser.add_argument("--timeout", type=float, default=120, help="seconds for each step of a pod")
    parser.add_argument("--own-cgroups", action="store_true", help="let pods create cgroups; for a virtual machine")
    options = parser.parse_args()
    for outdated in options.out.glob("pod-*.json"):
        outdated.unlink()
    cases = [Case(options.seed + index, options.own_cgroups) for index in range(options.pods)]
    prepare(cases, Client(SERVER, options.cluster, options.timeout))
    with ThreadPoolExecutor(options.jobs) as pool:
        results = list(pool.map(lambda case: compare(case, options), cases))
    outcomes = Counter(outcome for outcome, _ in results)
    failed = report([difference for _, differences in results for difference in differences])
    print(f"{failed} of {len(cases)} pods from seed {options.seed} differ; on the reference: {dict(outcomes)}")
    if failed:
        print(f"see {options.out}/pod-N.json, and replay with: make node-differential SEED=N ARGS='--pods 1'")
    # Two nodes that run nothing would be equal too.
    return 1 if failed or (len(cases) >= 10 and not outcomes["running"]) else 0


if __name__ == "__main__":
    sys.exit(main())
