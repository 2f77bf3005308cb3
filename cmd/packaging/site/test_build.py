"""Builds small manuals with mdBook."""

import tempfile
import unittest
from pathlib import Path

import build


class BuildTest(unittest.TestCase):
    def build_site(self, text: str, path: str = "docs/tasks/a.md") -> Path:
        root = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()
        files = {
            "Cargo.toml": 'workspace.package.version = "1.2.3"',
            "LICENSE": "",
            ".ci/README.md": "# CI\n\n## The `--all` flag's use\n\n[index](../docs/README.md) [directory](.)",
            "docs/README.md": "## Tasks\n\n| page | content |\n|---|---|\n| [A](tasks/a.md) | [B](tasks/a.md) |\n"
            "| [C](design/c.md), [D](contributing/d.md) | book.toml names these folders |",
            "docs/design/c.md": "# C",
            "docs/contributing/d.md": "# D",
            "docs/tasks/a.md": "# A",
        }
        for name, content in (files | {path: text}).items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(content)
        build.main(root, root / "target")
        return root / "target/minik8s-manual"

    def test_includes_linked_files_and_leaves_code_alone(self) -> None:
        text = "[a](../../.ci/README.md#the---all-flags-use) [b] `[c](../../LICENSE)`\n\n[b]: ../../Cargo.toml\n"
        site = self.build_site(text)
        self.assertIn("1.2.3", (site / "source/Cargo.toml.txt").read_text())
        self.assertIn("[c](../../LICENSE)", (site / "tasks/a.html").read_text())

    def test_rejects_what_would_be_dead_or_lost(self) -> None:
        cases = {
            "[x](missing.md)": "broken link",
            "[x](../../..)": "broken link",
            "[x][undefined]": "broken link",
            "[x](#missing)": "broken anchor",
            "[x](../../.ci/README.md#missing)": "broken anchor",
            "![x](https://example.org/x.png)": "from the network",
            "a <name>": "unclosed HTML tag",
        }
        for text, message in cases.items():
            with self.subTest(text), self.assertRaisesRegex(SystemExit, message):
                self.build_site(text)

    def test_rejects_an_unlisted_page(self) -> None:
        with self.assertRaisesRegex(SystemExit, "list docs/new.md"):
            self.build_site("# New", "docs/new.md")


if __name__ == "__main__":
    unittest.main()
