"""Builds the manual with mdBook: copies its sources, derives the navigation, and checks the links of the result.

usage: build.py REPOSITORY WORK-DIR     (`make site` runs it; the site is WORK-DIR/minik8s-manual)
"""

import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from functools import cache, partial
from pathlib import Path
from urllib.parse import unquote, urlsplit

HERE = Path(__file__).parent
INDEX = Path("docs/README.md")
# Code, which is skipped, or the path in a relative link or in a link's definition.
CODE_OR_LINK = re.compile(r"(?sm)(`+).*?\1|(?P<start>\]\(|^\[[^]\n]+\]: )(?P<path>[^\s#:)]+)(?=[\s#)])")


def site_path(path: Path) -> Path:
    """Where a path of the repository is in the book. Browsers show a .txt file, and web servers hide dot files."""
    if path == INDEX:
        return Path("index.md")
    name = str(path).removeprefix("docs/") if path.is_relative_to("docs") else f"source/{path}".replace("/.", "/_")
    return Path(name if path.suffix in (".md", ".png", ".svg") else f"{name}.txt")


def copy_sources(root: Path, book: Path) -> list[Path]:
    """Copies docs/ and all that it links to, because the project has no public URL. Returns the pages."""
    paths = sorted(path.relative_to(root) for path in root.glob("docs/**/*.md"))

    def rewrite(page: Path, link: re.Match[str]) -> str:
        if not link["path"]:
            return link[0]
        target = (root / page.parent / unquote(link["path"])).resolve()
        if not target.exists() or not target.is_relative_to(root):
            return link[0]  # check_links reports it.
        path = target.relative_to(root)
        if path not in paths:
            paths.append(path)
        return link["start"] + os.path.relpath(site_path(path), site_path(page).parent)

    for path in paths:  # The list grows as links are found.
        source = root / path
        copy = book / site_path(path)
        copy.parent.mkdir(parents=True, exist_ok=True)
        if source.is_dir():
            names = sorted(set(os.listdir(source)) - {"__pycache__", "node_modules", "target"})
            copy.write_text("\n".join([f"The directory {path} of the source tree contains:\n", *names, ""]))
        elif path.suffix == ".md":
            copy.write_text(CODE_OR_LINK.sub(partial(rewrite, path), source.read_text()))
        else:
            shutil.copyfile(source, copy)
    return [path for path in paths if path.suffix == ".md"]


def navigation(index: str, pages: list[Path]) -> str:
    """Returns mdBook's SUMMARY.md: the index's headings, and the links in the first column of its tables."""
    summary = "[Contents](index.md)\n\n"
    indent = ""
    for line in index.splitlines():
        if line.startswith("## "):
            summary += f"\n# {line[3:]}\n\n"
            indent = ""
        elif line.startswith("### "):
            summary += f"- [{line[4:]}]()\n"
            indent = "  "
        elif line.startswith("|"):
            summary += "".join(f"{indent}- {link}\n" for link in re.findall(r"\[.+?\]\(.+?\)", line.split("|")[1]))
    unlisted = [page for page in pages if f"]({site_path(page)})" not in summary]
    if missing := [page for page in unlisted if page.is_relative_to("docs")]:
        sys.exit("\n".join(f"{INDEX}: list {page} in the first column of a table" for page in missing))
    summary += "- [Other pages of the source tree]()\n"
    summary += "".join(f"  - [{page}]({site_path(page)})\n" for page in sorted(unlisted))
    return summary + "\n[Licences](licenses.md)\n"


def check_links(site: Path) -> Iterator[str]:
    read = cache(Path.read_text)
    for page in sorted(site.rglob("*.html")):
        html = re.sub(r"(?s)<code\b.*?</code>|<script>.*?</script>", "", read(page))
        name = page.relative_to(site)
        # A link with an undefined label, or with a space in its path, remains text.
        for text in re.findall(r"\[[^][]*\](?:\[[^][]*\]|\([^)]*\))", html):
            yield f"{name}: broken link {text}"
        for tag, link in re.findall(r'<(\w+)[^>]* (?:href|src)="([^"]*)"', html):
            url = urlsplit(link)
            target = (page.parent / unquote(url.path)).resolve() if url.path else page
            if url.scheme or url.netloc:
                if tag != "a":
                    yield f"{name}: {link} would be loaded from the network"
            elif not target.is_file() or not target.is_relative_to(site):
                yield f"{name}: broken link {link}"
            elif url.fragment and f' id="{unquote(url.fragment)}"' not in read(target):
                yield f"{name}: broken anchor {link}"


def main(root: Path, work: Path) -> None:
    book = work / "src"
    pages = copy_sources(root, book)
    (book / "SUMMARY.md").write_text(navigation((book / "index.md").read_text(), pages))
    shutil.copytree(HERE / "book", work, dirs_exist_ok=True)
    shutil.copyfile(root / "LICENSE", book / "LICENSE.txt")
    shutil.copyfile("/usr/share/common-licenses/MPL-2.0", book / "MPL-2.0.txt")
    version = tomllib.loads((root / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    environment = os.environ | {"MDBOOK_BOOK__TITLE": f"minik8s {version} manual", "MDBOOK_LOG": "warn"}
    mdbook = subprocess.run(["mdbook", "build", work], env=environment, capture_output=True, text=True, check=False)
    if mdbook.returncode or mdbook.stderr:  # A warning means lost text, such as a <name> without backticks.
        sys.exit(f"mdbook failed: {mdbook.stderr}")
    if errors := list(check_links(work / "minik8s-manual")):
        sys.exit("\n".join(errors))


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve())
