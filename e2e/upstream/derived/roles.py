"""Derives the default RBAC roles and bindings, in the format that apiserver/src/cluster/bootstrap/roles.rs reads.

Anything that the format cannot express is an error, because omitting it could widen a permission.
"""

from collections import defaultdict
from typing import Any

from .source import DeriveError, Source

Object = dict[str, Any]

TESTDATA = "plugin/pkg/auth/authorizer/rbac/bootstrappolicy/testdata"
HEADER = f"""\
# Kubernetes' default roles and bindings, from {TESTDATA}.
# minik8s' own are in extra_roles.txt. Lists are separated by commas.
#
# role [NAMESPACE/]NAME [in:X] [of:X]    `of:X` aggregates the roles that are marked `in:X`
#   VERBS GROUPS RESOURCES [NAMES]       a rule for resources
#   VERBS at URLS                        a rule for non-resource URLs
#   to SUBJECTS [as NAME]                a binding, by default with the role's name
"""
AGGREGATE_TO = "rbac.authorization.k8s.io/aggregate-to-"
# roles.rs adds these to every object.
COMMON_LABELS = {"kubernetes.io/bootstrapping": "rbac-defaults"}
COMMON_ANNOTATIONS = {"rbac.authorization.kubernetes.io/autoupdate": "true"}


def render(source: Source) -> str:
    bindings = defaultdict(list)
    for binding in read(source, "role-bindings"):
        bindings[qualified(binding, binding["roleRef"]["name"])].append(binding_line(binding))
    lines = []
    for role in read(source, "roles"):
        name = qualified(role, role["metadata"]["name"])
        lines.append(" ".join(["role", name, *aggregation_marks(role)]))
        lines.extend(f"  {rule_line(rule)}" for rule in role["rules"] or [])
        lines.extend(f"  {line}" for line in bindings.pop(name, []))
    require(not bindings, f"bindings to the missing roles {list(bindings)}")
    return HEADER + "".join(f"{line}\n" for line in lines)


def read(source: Source, suffix: str) -> list[Object]:
    objects = []
    for prefix in ("cluster", "controller", "namespace"):
        for item in source.read_yaml(f"{TESTDATA}/{prefix}-{suffix}.yaml")["items"]:
            require(item["metadata"].get("annotations") == COMMON_ANNOTATIONS, item["metadata"])
            objects.append(item)
    return objects


def qualified(owner: Object, name: str) -> str:
    namespace = owner["metadata"].get("namespace")
    return f"{namespace}/{name}" if namespace else name


def aggregation_marks(role: Object) -> list[str]:
    labels = role["metadata"]["labels"].items() - COMMON_LABELS.items()
    marks = [f"in:{aggregation_target(key, value)}" for key, value in sorted(labels)]
    selectors = role.get("aggregationRule", {}).get("clusterRoleSelectors", [])
    require(len(selectors) <= 1, selectors)
    for selector in selectors:
        require(set(selector) == {"matchLabels"} and len(selector["matchLabels"]) == 1, selector)
        marks.extend(f"of:{aggregation_target(key, value)}" for key, value in selector["matchLabels"].items())
    return marks


def aggregation_target(key: str, value: str) -> str:
    require(key.startswith(AGGREGATE_TO) and value == "true", f"the label {key}={value}")
    return key.removeprefix(AGGREGATE_TO)


def rule_line(rule: Object) -> str:
    if set(rule) == {"verbs", "nonResourceURLs"}:
        return f"{word_list(rule['verbs'])} at {word_list(rule['nonResourceURLs'])}"
    require(set(rule) - {"resourceNames"} == {"verbs", "apiGroups", "resources"}, rule)
    return " ".join(word_list(rule[key]) for key in ("verbs", "apiGroups", "resources", "resourceNames") if key in rule)


def binding_line(binding: Object) -> str:
    role = binding["roleRef"]
    metadata = binding["metadata"]
    require(binding["kind"] == f"{role['kind']}Binding" and metadata["labels"] == COMMON_LABELS, binding)
    subjects = word_list([subject_word(subject) for subject in binding.get("subjects", [])]) or "nobody"
    return f"to {subjects}" if metadata["name"] == role["name"] else f"to {subjects} as {metadata['name']}"


def subject_word(subject: Object) -> str:
    if subject["kind"] == "ServiceAccount":
        return f"account:{subject['namespace']}/{subject['name']}"
    require(subject["kind"] in ("User", "Group"), subject)
    return f"{subject['kind'].lower()}:{subject['name']}"


def word_list(words: list[str]) -> str:
    require(not any(word == "core" or "," in word or " " in word for word in words), words)
    return ",".join(word or "core" for word in words)


def require(is_expressible: bool, subject: object) -> None:
    if not is_expressible:
        raise DeriveError(f"roles.txt cannot express {subject}: extend roles.py and roles.rs")
