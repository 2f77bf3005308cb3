"""Tests against a small source tree in place of Kubernetes' modules."""

import tempfile
import unittest
from pathlib import Path
from unittest import mock

from . import pins, stamps
from .release import Release, StepError

GO_MOD = "go 1.0.0\n\tk8s.io/api => ./staging/src/k8s.io/api\n\tk8s.io/added => ./staging/src/k8s.io/added\n"


class RoutineTest(unittest.TestCase):
    def setUp(self) -> None:
        self.tree = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.tree / "go.mod").write_text(GO_MOD)
        (self.tree / "stamps").touch()
        self.enterContext(mock.patch.object(Release, "directory", return_value=self.tree))
        self.enterContext(mock.patch.multiple(stamps, FILE=self.tree / "stamps", SOURCES={"step": ["api"]}))
        self.release = Release("v1.2.0-rc.1")

    def test_pins_only_modules_of_the_release(self) -> None:
        kept = "\tk8s.io/klog v1.0.0\n\tsigs.k8s.io/api v0.1.0\n\tk8s.io/added v0.0.0 // indirect\n"
        self.assertEqual(
            pins.pin_go_mod(f"{kept}\tk8s.io/api v0.1.0\n\tk8s.io/kubernetes v1.1.0\n", self.release),
            f"{kept}\tk8s.io/api v0.2.0-rc.1\n\tk8s.io/kubernetes v1.2.0-rc.1\n",
        )

    def test_replacements_follow_staging_modules(self) -> None:
        self.assertEqual(
            pins.pin_go_mod("\tk8s.io/removed => k8s.io/removed v0.1.0\n", self.release),
            "\tk8s.io/api => k8s.io/api v0.2.0-rc.1\n\tk8s.io/added => k8s.io/added v0.2.0-rc.1\n",
        )

    def test_stamp_holds_until_a_source_changes(self) -> None:
        (self.tree / "types.go").write_text("old")
        self.assertFalse(stamps.is_current(self.release, "step"))
        stamps.write(self.release, "step")
        (self.tree / "types_test.go").write_text("new")
        self.assertTrue(stamps.is_current(Release("v1.2.1"), "step"))
        (self.tree / "types.go").write_text("new")
        self.assertFalse(stamps.is_current(self.release, "step"))

    def test_missing_sources_get_no_stamp(self) -> None:
        with self.assertRaisesRegex(StepError, "has no api"):
            stamps.write(self.release, "step")
