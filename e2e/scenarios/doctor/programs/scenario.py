"""The steps of which a case is made. Every string may have names in the form of manifests.Names."""

import re
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from cluster import Failure, Namespace, Object, becomes_true
from doctor import Finding, describe, diagnose, errors
from manifests import Names
from traffic import Traffic, summarize

# For the endpoints to follow the pods.
PROPAGATION_SECONDS = 3
# How long an application works before its change, and after its repair.
WORKING_SECONDS = 15
# How long a state lasts before the doctor is asked. Several rules wait for 10 seconds of repetitions.
SETTLE_SECONDS = 25
# How much longer the doctor may take to report a fault, or to stop reporting it. With more, gunicorn would run out of
# threads behind a lock, and the doctor could pass by reporting that outage.
DOCTOR_SECONDS = 20
DOCTOR_INTERVAL_SECONDS = 10
# The commands that change something without an editor.
CHANGING_COMMAND = re.compile(
    r"\bkubectl (-n \S+ )?(annotate|create|delete|expose|label|patch|rollout (restart|undo)|scale|set) "
)
# A word in capitals, unless it is the name in NAME=VALUE.
PLACEHOLDER = re.compile(r"\b[A-Z][A-Z_]+\b(?!=)")


@dataclass(frozen=True)
class Expected:
    """Regular expressions for the fields of a Finding. `text` matches a part, and the others the whole."""

    rule: str
    severity: str = "error"
    subject: str = ".*"
    changed: str = ".*"
    text: str = ""


@dataclass(frozen=True)
class Edit:
    """What a user does by hand, provided that the finding's text matches `advice`."""

    advice: str
    apply: Callable[[re.Match[str]], object]


class Scenario:
    def __init__(self, names: Names, namespace: Namespace, traffic: Traffic) -> None:
        self.names = names
        self.namespace = namespace
        self.traffic = traffic
        # The first report, which must not depend on the names.
        self.findings: list[Finding] | None = None
        self.remedies: list[str] = []
        # Those that do not keep the case from continuing.
        self.failures: list[str] = []

    def apply(self, *objects: Object) -> None:
        self.namespace.apply(*self.names.fill_objects(objects))

    def delete(self, kind: str, name: str) -> None:
        self.namespace.delete(kind, self.names.fill(name))

    def get(self, kind: str, name: str) -> Object:
        return self.namespace.get(kind, self.names.fill(name))

    def wait(self, what: str, condition: Callable[[], bool]) -> None:
        self.namespace.wait(what, condition)

    def install(self, *objects: Object) -> None:
        self.apply(*objects)
        self.wait("the pods are ready", self.namespace.is_rolled_out)

    def start_working(self, objects: Sequence[Object], paths: Sequence[str]) -> None:
        self.install(*objects)
        self.traffic.start(paths)
        self.check_works()

    def check_works(self) -> None:
        self.wait("the pods are ready", self.namespace.is_rolled_out)
        # Until then, the last responses can be those of the old pods.
        time.sleep(PROPAGATION_SECONDS)
        self.wait("the application works", self.traffic.all_work)
        start = time.monotonic()
        time.sleep(WORKING_SECONDS)
        responses = [response for response in self.traffic.since(start) if response.started_at >= start]
        if any(response.failed for response in responses):
            raise Failure(f"the application does not keep working: {summarize(responses)}")

    def wait_for_partial_failure(self, path: str) -> None:
        def fails_alone() -> bool:
            return self.namespace.is_rolled_out() and self.traffic.works("/") and self.traffic.fails(path)

        self.wait(f"{path} fails while the front page works", fails_alone)

    def wait_for_restart(self) -> None:
        def has_restarted() -> bool:
            pods = [pod for pod in self.namespace.objects("Pod") if "deletionTimestamp" not in pod["metadata"]]
            return any(it["restartCount"] for pod in pods for it in pod["status"].get("containerStatuses", []))

        self.wait("a container has restarted", has_restarted)

    def wait_for_log(self, pod_prefix: str, text: str) -> None:
        def has_logged() -> bool:
            pods = [pod["metadata"]["name"] for pod in self.namespace.objects("Pod")]
            return any(text in self.namespace.pod_log(it) for it in pods if it.startswith(self.names.fill(pod_prefix)))

        self.wait(f"{self.names.fill(pod_prefix)} logs {text!r}", has_logged)

    def expect(self, expected: Expected) -> Finding:
        return self.expect_all([expected])[0]

    def expect_all(self, expectations: Sequence[Expected]) -> list[Finding]:
        def unmet(findings: list[Finding]) -> list[Expected]:
            return [it for it in expectations if not any(self.matches(it, finding) for finding in findings)]

        self.settle()
        findings = self.diagnose_until(lambda findings: not unmet(findings))
        self.record(findings)
        if unmet(findings):
            raise Failure(f"no finding matches {self.names.fill(str(unmet(findings)))}:{describe(findings)}")
        self.check_whole_cluster(findings)
        return [next(finding for finding in findings if self.matches(it, finding)) for it in expectations]

    def expect_healthy(self, warns: str = "") -> None:
        """Allows only suspected warnings of the rules that match `warns`."""
        self.settle()
        findings = diagnose(self.namespace)
        self.record(findings)
        if not all(it.severity == "warning" and it.suspected and re.fullmatch(warns, it.rule) for it in findings):
            raise Failure(f"false alarm:{describe(findings)}")
        self.check_whole_cluster(findings)

    def follow(self, finding: Finding, edit: Edit | None = None, values: Mapping[str, str] | None = None) -> None:
        """Takes the first remedy that the finding has. `values` are for the placeholders of its next command."""
        if finding.undo_command:
            self.remedies.append(f"undo {finding.changed}")
            self.run_command(finding.undo_command)
        elif CHANGING_COMMAND.search(finding.next_command):
            self.remedies.append(finding.next_command)
            self.run_command(fill_placeholders(finding.next_command, values or {}))
        elif edit and (advice := re.search(self.names.fill(edit.advice), finding.text)):
            self.remedies.append(f"edit ({advice[0].splitlines()[-1]})")
            self.namespace.log(f"following the advice: {advice[0]}")
            edit.apply(advice)
        else:
            wanted = f"text that matches {self.names.fill(edit.advice)!r}" if edit else "advice for an edit"
            raise Failure(f"the finding has no command that changes something, and no {wanted}:{describe([finding])}")

    def check_repaired(self, finding: Finding) -> None:
        """The application works, and the doctor has neither an error nor this finding."""

        def remaining(findings: list[Finding]) -> list[Finding]:
            return errors(findings) or [it for it in findings if identity(it) == identity(finding)]

        self.check_works()
        findings = self.diagnose_until(lambda findings: not remaining(findings))
        if remaining(findings):
            raise Failure(f"the application works again, but the doctor reports:{describe(findings)}")

    def settle(self) -> None:
        start = time.monotonic()
        time.sleep(SETTLE_SECONDS)
        self.namespace.log(f"the client sees: {summarize(self.traffic.since(start))}")

    def record(self, findings: list[Finding]) -> None:
        if self.findings is None:
            self.findings = findings

    def matches(self, expected: Expected, finding: Finding) -> bool:
        fields = (
            (expected.rule, finding.rule),
            (expected.severity, finding.severity),
            (expected.subject, finding.subject),
            (expected.changed, finding.changed),
            (f"(?s).*({expected.text}).*", finding.text),
        )
        return all(re.fullmatch(self.names.fill(pattern), value) for pattern, value in fields)

    def diagnose_until(self, is_final: Callable[[list[Finding]], bool]) -> list[Finding]:
        findings: list[Finding] = []

        def attempt() -> bool:
            findings[:] = diagnose(self.namespace)
            return is_final(findings)

        becomes_true(attempt, DOCTOR_SECONDS, DOCTOR_INTERVAL_SECONDS)
        return findings

    def check_whole_cluster(self, findings: list[Finding]) -> None:
        if not findings:
            return
        everywhere = {identity(finding) for finding in diagnose(self.namespace, whole_cluster=True)}
        if missing := [finding for finding in findings if identity(finding) not in everywhere]:
            self.failures.append(f"without -n, the doctor lacks:{describe(missing)}")

    def run_command(self, command: str) -> None:
        result = self.namespace.shell(command)
        if result.returncode != 0:
            raise Failure(f"`{command}` failed: {result.stderr.strip()}")


def identity(finding: Finding) -> tuple[str, ...]:
    return (finding.rule, finding.severity, finding.namespace, finding.subject, finding.changed)


def fill_placeholders(command: str, values: Mapping[str, str]) -> str:
    if unknown := set(PLACEHOLDER.findall(command)) - set(values):
        raise Failure(f"the case has no value for {', '.join(sorted(unknown))} in `{command}`")
    return PLACEHOLDER.sub(lambda placeholder: values[placeholder[0]], command)
