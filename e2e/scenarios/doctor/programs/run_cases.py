"""Runs each case of cases.py twice, the second time with other names, and compares the findings."""

import argparse
import re
import signal
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from cases import BROKEN, HEALTHY, Case
from cluster import Failure, Namespace
from doctor import Finding, describe
from manifests import Names
from scenario import Scenario
from traffic import Traffic

# A run mostly waits. More than these would overload two cores when they start.
PARALLEL_RUNS = 18
START_INTERVAL_SECONDS = 1.5


@dataclass(frozen=True)
class Outcome:
    namespace: str
    findings: list[Finding] | None
    remedies: list[str]
    failures: list[str]


def name_of(case: Case) -> str:
    return case.__name__.replace("_", "-")


def run(case: Case, renamed: bool, results: Path) -> Outcome:
    # The prefix keeps the namespace apart from those of the YAML cases.
    names = Names(f"app-{name_of(case)}", renamed)
    scenario = Scenario(names, Namespace(names.namespace, results), Traffic(names.host))
    try:
        with scenario.namespace, scenario.traffic:
            case(scenario)
    except Failure as error:
        scenario.failures.append(str(error))
    return Outcome(names.namespace, scenario.findings, scenario.remedies, scenario.failures)


def without_names(findings: list[Finding]) -> list[tuple[str, str, bool, str, str]]:
    return sorted((it.rule, it.severity, it.suspected, kind(it.subject), kind(it.changed)) for it in findings)


def kind(reference: str) -> str:
    return reference.partition("/")[0]


def report(case: Case, original: Outcome, renamed: Outcome) -> str:
    """Prints the results of a case, and returns its verdict."""
    print(f"programs/{name_of(case)}: {case.__doc__}{describe(original.findings or [])}")
    for remedy in original.remedies:
        print(f"  remedy: {remedy}")
    failures = [f"{it.namespace}: {failure}" for it in (original, renamed) for failure in it.failures]
    if original.findings is not None and renamed.findings is not None:
        is_equal = without_names(original.findings) == without_names(renamed.findings)
        failures += [] if is_equal else [f"other names give other findings:{describe(renamed.findings)}"]
    for failure in failures:
        print(f"  FAILED: {failure}")
    if failures:
        verdict = "FAILED"
    elif case in BROKEN:
        verdict = "as expected, and repaired"
    else:
        verdict = "healthy, with a suspected warning" if original.findings else "quiet"
    print(f"  => {verdict}\n")
    return verdict


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--results", type=Path, default=Path())
    parser.add_argument("--list", action="store_true", help="only print the names of the selected cases")
    parser.add_argument("patterns", nargs="*", help="regular expressions for programs/NAME")
    options = parser.parse_args()
    cases = [case for case in BROKEN + HEALTHY if re.search("|".join(options.patterns), f"programs/{name_of(case)}")]
    if options.list:
        print(*map(name_of, cases), sep="\n")
        return 0

    # Ctrl-C must not wait for the threads.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    with ThreadPoolExecutor(PARALLEL_RUNS) as pool:
        jobs = {}
        for case in cases:
            for renamed in (False, True):
                jobs[case, renamed] = pool.submit(run, case, renamed, options.results)
                time.sleep(START_INTERVAL_SECONDS)
        verdicts = Counter(report(case, jobs[case, False].result(), jobs[case, True].result()) for case in cases)
    summary = "".join(f"{count:7} with real programs: {verdict}\n" for verdict, count in sorted(verdicts.items()))
    (options.results / "programs.txt").write_text(summary)
    print(summary, end="")
    return 1 if verdicts["FAILED"] else 0


if __name__ == "__main__":
    sys.exit(main())
