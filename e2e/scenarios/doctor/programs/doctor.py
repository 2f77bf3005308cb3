"""Runs `minik8s doctor`, and reads its findings."""

import json
from dataclasses import dataclass

from cluster import Failure, Namespace, Object


@dataclass(frozen=True)
class Finding:
    rule: str
    severity: str
    suspected: bool
    namespace: str
    # KIND/NAME, as is `changed`, which is empty without a change.
    subject: str
    changed: str
    cause: str
    # All that the finding says in words: its cause, field, evidence and change.
    text: str
    undo_command: str
    next_command: str

    def __str__(self) -> str:
        suspected = " (suspected)" if self.suspected else ""
        changed = f" [changed: {self.changed}]" if self.changed else ""
        return f"{self.severity} {self.rule}{suspected} {self.subject}: {self.cause}{changed}"


def diagnose(namespace: Namespace, whole_cluster: bool = False) -> list[Finding]:
    result = namespace.shell("minik8s doctor -o json" + ("" if whole_cluster else f" -n {namespace.name}"))
    # The exit code is 1 for a finding as well as for a failure.
    try:
        return [parse(finding) for finding in json.loads(result.stdout)["findings"]]
    except json.JSONDecodeError as error:
        raise Failure(f"the doctor printed no report: {result.stderr}") from error


def errors(findings: list[Finding]) -> list[Finding]:
    return [finding for finding in findings if finding.severity == "error"]


def describe(findings: list[Finding]) -> str:
    return "".join(f"\n    {finding}" for finding in findings) or "\n    no findings"


def parse(finding: Object) -> Finding:
    change = finding.get("change", {})
    changed = reference(change["object"]) if change else ""
    summary = f"{changed} {change['summary']}" if change else ""
    sentences = [finding["cause"], finding.get("field", ""), *finding.get("evidence", []), summary]
    return Finding(
        rule=finding["rule"],
        severity=finding["severity"],
        suspected=finding.get("suspected", False),
        namespace=finding["object"].get("namespace", ""),
        subject=reference(finding["object"]),
        changed=changed,
        cause=finding["cause"],
        text="\n".join(sentences),
        undo_command=change.get("undoCommand") or "",
        next_command=finding.get("nextCommand") or "",
    )


def reference(item: Object) -> str:
    return f"{item['kind']}/{item['name']}"
