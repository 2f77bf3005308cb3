"""Reads the manual as GitHub does, follows its links, and checks them. Writes nothing."""

import posixpath
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from urllib.parse import quote, unquote, urlsplit

from markdown_it import MarkdownIt
from markdown_it.token import Token

INDEX = "docs/README.md"
IMAGES = (".png", ".svg")
# Other HTML could hold a link that is not checked, and GitHub hides a tag that it does not know, such as <name>.
ALLOWED_HTML = re.compile(r"<!--.*?-->|</?(br|details|summary|kbd)>", re.DOTALL)
# What remains as text of a link with an undefined label, or with a space in its target.
UNPARSED_LINK = re.compile(r"\[[^\]]+\](\[[^\]]+\]|\([^)]*\.md[^)]*\))")


@dataclass
class Heading:
    level: int
    text: str
    anchor: str


@dataclass
class Page:
    """A Markdown file. Like every path in this module, `path` is relative to the repository."""

    path: str
    tokens: list[Token]
    headings: list[Heading]

    @property
    def title(self) -> str:
        return self.headings[0].text if self.headings else self.path


@dataclass
class Chapter:
    """A heading of the index, with the label of each page that it lists, by path."""

    heading: Heading
    labels: dict[str, str] = field(default_factory=dict)


@dataclass
class Manual:
    """The pages in docs/, and all that they link to: the project has no public URL at which the rest could be read."""

    pages: dict[str, Page] = field(default_factory=dict)
    # Images, source files and directories.
    files: set[str] = field(default_factory=set)
    chapters: list[Chapter] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)


@dataclass
class Link:
    token: Token
    location: str
    target: str
    # None for another site.
    path: str | None
    anchor: str


def load(root: Path) -> Manual:
    """Reads the manual, and points each link at its place in the site. Every problem is added to `errors`."""
    manual = Manual()
    documents = sorted(path.relative_to(root).as_posix() for path in (root / "docs").rglob("*.md"))
    pending = list(documents)
    found: list[tuple[Page, Link]] = []
    while pending:
        path = pending.pop()
        if path in manual.pages:
            continue
        page = manual.pages[path] = parse(path, (root / path).read_text(encoding="utf-8"))
        manual.errors += markup_errors(page)
        for link in links(page):
            if link.path is None:
                if link.token.type == "image":
                    manual.errors.append(f"{link.location}: {link.target} would be loaded from the network")
            elif not exists(root, link.path):
                manual.errors.append(f"{link.location}: broken link to {link.target}")
            else:
                found.append((page, link))
                if link.path.endswith(".md"):
                    pending.append(link.path)
                else:
                    manual.files.add(link.path)

    manual.chapters = chapters(manual.pages[INDEX])
    listed = [INDEX] + [path for chapter in manual.chapters for path in chapter.labels]
    for path in documents:
        if listed.count(path) != 1:
            manual.errors.append(f"{INDEX}: list {path} exactly once, in the first column of a table")

    for page, link in found:
        assert link.path is not None
        headings = manual.pages[link.path].headings if link.path in manual.pages else []
        if link.anchor and all(heading.anchor != link.anchor for heading in headings):
            manual.errors.append(f"{link.location}: broken link to {link.target}: no such heading")
        url = relative_url(page.path, link.path) + (f"#{quote(link.anchor)}" if link.anchor else "")
        link.token.attrSet(url_attribute(link.token), url)
    return manual


def markdown() -> MarkdownIt:
    return MarkdownIt("commonmark").enable(["table", "strikethrough"])


def parse(path: str, text: str) -> Page:
    tokens = markdown().parse(text)
    headings: list[Heading] = []
    for token, content in pairwise(tokens):
        if token.type == "heading_open":
            title = plain_text(content.children or [])
            anchor = github_anchor(title, {heading.anchor for heading in headings})
            token.attrSet("id", anchor)
            headings.append(Heading(level=int(token.tag[1]), text=title, anchor=anchor))
    return Page(path, tokens, headings)


def github_anchor(title: str, taken: set[str]) -> str:
    base = re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-")
    anchor = base
    repeats = 0
    while anchor in taken:
        repeats += 1
        anchor = f"{base}-{repeats}"
    return anchor


def plain_text(inline: list[Token]) -> str:
    visible = [token for token in inline if token.type in ("text", "code_inline", "softbreak")]
    return "".join(" " if token.type == "softbreak" else token.content for token in visible)


def located_tokens(page: Page) -> Iterator[tuple[str, Token]]:
    """Yields the block and inline tokens, each with `PATH:LINE`."""
    line = 1
    for block in page.tokens:
        if block.map:
            line = block.map[0] + 1
        for token in [block, *(block.children or [])]:
            yield f"{page.path}:{line}", token
            if token.type == "softbreak":
                line += 1


def markup_errors(page: Page) -> Iterator[str]:
    for location, token in located_tokens(page):
        if token.type in ("html_block", "html_inline") and "<" in ALLOWED_HTML.sub("", token.content):
            yield f"{location}: unsupported HTML {token.content.strip()}; use Markdown, or put it in backticks"
        if token.type == "text" and (match := UNPARSED_LINK.search(token.content)):
            yield f"{location}: broken link {match[0]}"


def links(page: Page) -> Iterator[Link]:
    for location, token in located_tokens(page):
        if token.type in ("link_open", "image"):
            target = str(token.attrs[url_attribute(token)])
            yield Link(token, location, target, resolve(page.path, target), unquote(urlsplit(target).fragment))


def url_attribute(token: Token) -> str:
    return "src" if token.type == "image" else "href"


def resolve(origin: str, target: str) -> str | None:
    url = urlsplit(target)
    if url.scheme or url.netloc:
        return None
    if not url.path:
        return origin
    return posixpath.normpath(posixpath.join(posixpath.dirname(origin), unquote(url.path)))


def exists(root: Path, path: str) -> bool:
    """What a page links to is published, so it must be inside the repository."""
    inside = not path.startswith(("/", "../")) and (root / path).resolve().is_relative_to(root.resolve())
    return inside and (root / path).exists()


def chapters(index: Page) -> list[Chapter]:
    """The navigation: the index's headings, and under each the links in the first column of its tables."""
    headings = iter(index.headings)
    result: list[Chapter] = []
    for position, token in enumerate(index.tokens):
        if token.type == "heading_open":
            result.append(Chapter(next(headings)))
        elif token.type == "td_open" and index.tokens[position - 1].type == "tr_open":
            cell = index.tokens[position + 1].children or []
            starts = [offset for offset, part in enumerate(cell) if part.type == "link_open"]
            ends = [offset for offset, part in enumerate(cell) if part.type == "link_close"]
            for start, end in zip(starts, ends):
                if path := resolve(index.path, str(cell[start].attrs["href"])):
                    result[-1].labels[path] = plain_text(cell[start:end])
    return [chapter for chapter in result if chapter.labels or chapter.heading.level > 1]


def site_path(path: str) -> str:
    """Where a file or directory of the repository is in the site."""
    if path == INDEX:
        return "index.html"
    # Web servers often refuse names that begin with a dot.
    place = path.removeprefix("docs/") if path.startswith("docs/") else f"source/{path}".replace("/.", "/_")
    return place if path.endswith(IMAGES) else place.removesuffix(".md") + ".html"


def relative_url(origin: str, path: str) -> str:
    return quote(posixpath.relpath("/" + site_path(path), posixpath.dirname("/" + site_path(origin))))
