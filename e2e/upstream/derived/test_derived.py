"""Tests the cases that the current release of Kubernetes does not exercise.

usage: cd e2e/upstream && python3 -m unittest derived.test_derived
"""

import unittest

from . import gated_fields, roles
from .source import DeriveError

GO_SOURCE = """
type Spec struct {
    // +featureGate=A,B
    // +optional
    First *int `json:"first,omitempty"`
    Plain int `json:"plain"`
    // +k8s:ifDisabled("C")=+k8s:forbidden
    Second *int `json:"second,omitempty"`
}
const (
    // +featureGate=D
    FastMode Mode = "Fast"
)
"""


class GatedFields(unittest.TestCase):
    def test_tags_apply_to_the_next_declaration(self) -> None:
        expected = [("Spec.first", "A"), ("Spec.first", "B"), ("Spec.second", "C"), ("Mode.Fast", "D")]
        self.assertEqual(list(gated_fields.tags(GO_SOURCE)), expected)

    def test_reports_each_mismatch(self) -> None:
        for problems, expected in [
            (gated_fields.compare({"f": "Gate"}, set(), {}), "mark it `off`"),
            (gated_fields.compare({}, {"f"}, {}), "remove its `off` mark"),
            (gated_fields.compare({}, set(), {"f": "none"}), "behind no disabled gate"),
            (gated_fields.compare({}, set(), {"f": "untagged"}), "no longer an exception"),
            (gated_fields.compare({"f": "Gate"}, {"f"}, {"f": "untagged"}), "no longer an exception"),
            (gated_fields.compare({"f": "Gate"}, {"f"}, {"f": "none"}), "no longer an exception"),
        ]:
            self.assertEqual(len(problems), 1, expected)
            self.assertIn(expected, problems[0])


class Roles(unittest.TestCase):
    def test_rejects_rules_that_the_format_cannot_express(self) -> None:
        rule = {"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}
        self.assertEqual(roles.rule_line(rule), "get core pods")
        for restriction in ({"conditions": ["x"]}, {"resourceNames": ["a b"]}, {"resourceNames": ["a,b"]}):
            with self.assertRaises(DeriveError):
                roles.rule_line(rule | restriction)
