"""Builds the manual as a static site that works from file:// and loads nothing from the network.

usage: build.py REPOSITORY OUTPUT-DIR     (`make site` runs it)

The pages are written for GitHub. MkDocs reads another dialect of Markdown, mdBook takes minutes to compile, and the
search of both splits a flag at its hyphens. So this is a thin layer over a CommonMark parser.
"""

import json
import shutil
import sys
import tomllib
from html import escape
from pathlib import Path
from string import Template

import content
from manual import IMAGES, INDEX, Chapter, Manual, Page, load, relative_url, site_path

HERE = Path(__file__).parent
BUILD_OUTPUT = ("__pycache__", "node_modules", "target")


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    root = Path(sys.argv[1])
    manual = load(root)
    if manual.errors:
        sys.exit("\n".join(sorted(manual.errors)))
    write_site(manual, root, Path(sys.argv[2]))
    print(f"built {len(manual.pages)} pages and {len(manual.files)} linked files")


def write_site(manual: Manual, root: Path, output: Path) -> None:
    template = Template((HERE / "page.html").read_text(encoding="utf-8"))
    version = tomllib.loads((root / "Cargo.toml").read_text(encoding="utf-8"))["workspace"]["package"]["version"]
    shutil.copytree(HERE / "assets", output / "assets")
    shutil.copyfile(root / "LICENSE", output / "LICENSE.txt")
    (output / "assets/search-index.js").write_text(search_index(manual), encoding="utf-8")
    for path in [*manual.pages, *manual.files]:
        destination = output / site_path(path)
        destination.parent.mkdir(parents=True, exist_ok=True)
        if path.endswith(IMAGES):
            shutil.copyfile(root / path, destination)
            continue
        page = manual.pages.get(path)
        index_link = f'<a href="{relative_url(path, INDEX)}">All pages of the manual</a>'
        html = template.substitute(
            root="../" * site_path(path).count("/"),
            version=version,
            path=escape(path),
            title=escape(page.title if page else path),
            # In hundreds of source files, the navigation would double the size of the site.
            navigation=navigation(manual.chapters, path) if page else index_link,
            content=content.to_html(page) if page else source_view(manual, root, path),
            contents=table_of_contents(page) if page else "",
        )
        destination.write_text(html, encoding="utf-8")


def search_index(manual: Manual) -> str:
    """A script, because a page at file:// may not fetch JSON. Equal matches are shown in this order."""
    entries = [
        {
            "title": entry.title,
            "parent": entry.parent,
            "url": site_path(path) + (f"#{entry.anchor}" if entry.anchor else ""),
            "text": entry.text,
        }
        for chapter in manual.chapters
        for path in chapter.labels
        if path in manual.pages
        for entry in content.search_entries(manual.pages[path])
    ]
    return f"globalThis.searchIndex = {json.dumps(entries, separators=(',', ':'))};\n"


def navigation(chapters: list[Chapter], current: str) -> str:
    html = ""
    for chapter in chapters:
        title = escape(chapter.heading.text)
        if not chapter.labels:
            html += f"<p>{title}</p>"
            continue
        items = ""
        for path, label in chapter.labels.items():
            mark = ' aria-current="page"' if path == current else ""
            items += f'<li><a href="{relative_url(current, path)}"{mark}>{escape(label)}</a></li>'
        is_open = current in chapter.labels or (current == INDEX and chapter is chapters[0])
        html += f'<details class="level-{chapter.heading.level}"{" open" if is_open else ""}>'
        html += f"<summary>{title}</summary><ul>{items}</ul></details>\n"
    return html


def table_of_contents(page: Page) -> str:
    items = []
    for heading in page.headings:
        if heading.level not in (2, 3):
            continue
        is_subcommand = page.path == content.CLI_REFERENCE and len(heading.text.split()) > 2
        level = 3 if is_subcommand else heading.level
        text = heading.text.removeprefix("minik8s ") if page.path == content.CLI_REFERENCE else heading.text
        items.append(f'<li class="level-{level}"><a href="#{heading.anchor}">{escape(text)}</a></li>')
    if len(items) < 2:
        return ""
    return f"<details open><summary>On this page</summary><ul>{''.join(items)}</ul></details>"


def source_view(manual: Manual, root: Path, path: str) -> str:
    """Shows a file's text, or a directory's names, of which those that are in the site are links."""
    html = f"<h1>{escape(path)}</h1>\n"
    if (root / path).is_file():
        return html + content.code_block((root / path).read_text(encoding="utf-8", errors="replace"))
    html += "<p>A directory of the source tree. The manual includes only the files that it links to.</p><ul>"
    for child in sorted((root / path).iterdir()):
        if child.name in BUILD_OUTPUT:
            continue
        child_path = f"{path}/{child.name}"
        name = escape(child.name) + ("/" if child.is_dir() else "")
        if child_path in manual.files or child_path in manual.pages:
            name = f'<a href="{relative_url(path, child_path)}">{name}</a>'
        html += f"<li>{name}</li>"
    return html + "</ul>"


if __name__ == "__main__":
    main()
