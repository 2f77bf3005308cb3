"""Builds small manuals, and checks what is rejected and what is written."""

import re
import tempfile
import unittest
from pathlib import Path
from urllib.parse import unquote

import build
import content
import manual

INDEX = "# Manual\n\n## Tasks\n\n| page | content |\n|---|---|\n| [Task A](tasks/a.md) | see [B](../B.md) |\n"
HELP = """# Command line

## minik8s server

```text
Options:
  -c, --config <FILE>
          Config file. Overrides
          --tls-san

          [env: MINIK8S_CONFIG]
          [default: none]

      --tls-san <NAME>
          Additional name

Examples:
```
"""


class SiteTest(unittest.TestCase):
    def load(self, text: str, files: dict[str, str] | None = None) -> manual.Manual:
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.root = directory / "repository"
        self.output = directory / "site"
        (directory / "outside.txt").touch()
        defaults = {
            "Cargo.toml": 'workspace.package.version = "1.2.3"',
            "LICENSE": "",
            "B.md": "# B\n\n## Part\n\n[tools](.ci/tools)",
            ".ci/tools": "<script>",
            "docs/README.md": INDEX,
            "docs/tasks/a.md": f"# A\n\n{text}\n",
        }
        for path, data in (defaults | (files or {})).items():
            (self.root / path).parent.mkdir(parents=True, exist_ok=True)
            (self.root / path).write_text(data, encoding="utf-8")
        return manual.load(self.root)

    def test_anchors_are_those_of_github(self) -> None:
        cases = [
            ("The server's address", "the-servers-address"),
            ("`/metrics/resource`", "metricsresource"),
            ("The flag `--tls-san`", "the-flag---tls-san"),
            ("0.2.0 & [later](x.md): `a_b`", "020--later-a_b"),
            ("Größe", "größe"),
            ("Limits", "limits"),
            ("Limits 1", "limits-1"),
            ("Limits", "limits-2"),
        ]
        page = manual.parse("a.md", "".join(f"## {title}\n" for title, _ in cases))
        self.assertEqual([heading.anchor for heading in page.headings], [anchor for _, anchor in cases])

    def test_rejects_what_would_be_dead_in_the_site(self) -> None:
        cases = {
            "[x](missing.md)": "broken link to missing.md",
            "[x](#missing)": "no such heading",
            "[x](../../B.md#missing)": "no such heading",
            "[x](../../../outside.txt)": "broken link",
            "[x][undefined]": "broken link",
            "![x](https://example.org/x.png)": "from the network",
            '<img src="x.png">': "unsupported HTML",
        }
        for text, message in cases.items():
            with self.subTest(text):
                (error,) = self.load(text).errors
                self.assertRegex(error, f"^docs/tasks/a.md:3: .*{message}")

    def test_rejects_a_page_that_is_listed_twice_or_not_at_all(self) -> None:
        (error,) = self.load("[linked](new.md)", {"docs/tasks/new.md": "# New"}).errors
        self.assertIn("list docs/tasks/new.md exactly once", error)
        (error,) = self.load("", {"docs/README.md": INDEX + INDEX}).errors
        self.assertIn("list docs/tasks/a.md exactly once", error)

    def test_navigation_is_the_first_column_of_the_index(self) -> None:
        (chapter,) = self.load("").chapters
        self.assertEqual((chapter.heading.text, chapter.labels), ("Tasks", {"docs/tasks/a.md": "Task A"}))

    def test_every_written_link_resolves_inside_the_site(self) -> None:
        text = "[b](../../B.md#part) [directory](../../.ci) [index](../README.md) ![image](../x.svg)"
        loaded = self.load(text, {"docs/x.svg": ""})
        self.assertEqual(loaded.errors, [])
        build.write_site(loaded, self.root, self.output)
        for page in self.output.rglob("*.html"):
            for url in re.findall(r'(?:href|src)="(?!data:)([^"#]+)', page.read_text(encoding="utf-8")):
                target = (page.parent / unquote(url)).resolve()
                self.assertTrue(target.is_file() and target.is_relative_to(self.output.resolve()), f"{page}: {url}")
        self.assertIn("&lt;script&gt;", (self.output / "source/_ci/tools.html").read_text(encoding="utf-8"))

    def test_each_flag_has_an_anchor_and_a_search_entry(self) -> None:
        page = manual.parse(content.CLI_REFERENCE, HELP)
        html = content.to_html(page)
        anchors = ["minik8s-server--config", "minik8s-server--tls-san"]
        self.assertEqual(re.findall(r'class="flag" id="(.*?)"', html), anchors)
        self.assertIn("Config file. Overrides --tls-san\n[env: MINIK8S_CONFIG]\n[default: none]", html)
        self.assertEqual([entry.anchor for entry in content.search_entries(page)], ["", "minik8s-server", *anchors])
