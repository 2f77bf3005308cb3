"""Turns one page into HTML, and into entries for the search index."""

import re
from dataclasses import dataclass
from html import escape
from itertools import pairwise

from manual import Page, markdown, plain_text
from markdown_it.token import Token
from pygments import highlight
from pygments.formatters import HtmlFormatter
from pygments.lexers import get_lexer_by_name
from pygments.util import ClassNotFound

# Each of its sections is one block of --help output, in which every flag gets an anchor and a search entry.
CLI_REFERENCE = "docs/reference/cli.md"
# A flag as clap prints it, and the description below it.
FLAG = re.compile(r"^  (?:-\w, |    )(?P<name>--[\w-]+).*(?P<description>(?:\n+ {10}.*)*)", re.MULTILINE)
# Where clap has wrapped a sentence. Defaults, variables and possible values begin a line of their own.
WRAPPED_LINE = re.compile(r"(?<=\S)\n +(?! |\[\w[\w ]*: |- )")
# The flags of a command with fewer fit on a screen or two.
MIN_FLAGS_FOR_LIST = 8
# Longer code may wrap, so that it does not widen a table or a narrow window.
MAX_UNBROKEN_CODE = 28


@dataclass
class Entry:
    """What a search can find: a section, or a flag of a command."""

    title: str
    parent: str
    anchor: str
    text: str


def to_html(page: Page) -> str:
    parser = markdown()
    tokens: list[Token] = []
    anchor = ""
    for token in page.tokens:
        match token.type:
            case "heading_open":
                anchor = str(token.attrs["id"])
                tokens.append(token)
            case "heading_close":
                tokens += [raw(f'<a class="anchor" href="#{anchor}" aria-label="Link to this section"></a>'), token]
            case "table_open":
                tokens += [raw('<div class="table" tabindex="0">'), token]
            case "table_close":
                tokens += [token, raw("</div>")]
            case "fence" if page.path == CLI_REFERENCE:
                tokens.append(raw(help_block(token.content, anchor)))
            case "fence" | "code_block":
                tokens.append(raw(code_block(token.content, token.info)))
            case "inline":
                tokens.append(token.copy(children=[inline_code(child) for child in token.children or []]))
            case _:
                tokens.append(token)
    return str(parser.renderer.render(tokens, parser.options, {}))


def search_entries(page: Page) -> list[Entry]:
    entries = [Entry(title=page.title, parent="", anchor="", text="")]
    headings = iter(page.headings)
    section = entries[0]
    for previous, token in pairwise(page.tokens):
        if previous.type == "heading_open":
            heading = next(headings)
            if heading.level > 1:
                section = Entry(title=heading.text, parent=page.title, anchor=heading.anchor, text="")
                entries.append(section)
        elif token.type == "inline" and previous.type != "th_open":
            section.text += plain_text(token.children or []) + (" · " if previous.type == "td_open" else " ")
        elif token.type == "fence" and page.path == CLI_REFERENCE:
            section.text += FLAG.sub("", token.content)
            for flag in flags(token.content):
                entries.append(Entry(flag["name"], section.title, section.anchor + flag["name"], flag[0]))
        elif token.type in ("fence", "code_block"):
            section.text += token.content
    for entry in entries:
        entry.text = " ".join(entry.text.split())
    return entries


def code_block(code: str, language: str = "") -> str:
    try:
        body = highlight(code, get_lexer_by_name(language), HtmlFormatter(nowrap=True))
    except ClassNotFound:
        body = escape(code, quote=False)
    return f'<div class="code" data-language="{escape(language)}"><pre tabindex="0"><code>{body}</code></pre></div>\n'


def help_block(text: str, command_anchor: str) -> str:
    """Descriptions wrap to the window: the scroll bar of a block with hundreds of lines would be out of sight."""

    def format_flag(flag: re.Match[str]) -> str:
        name = flag["name"]
        usage = flag[0].splitlines()[0].replace(name, f'<a href="#{command_anchor}{name}">{name}</a>', 1)
        description = re.sub(r"\n+ +", "\n", WRAPPED_LINE.sub(" ", flag["description"])).strip()
        return f'<span class="flag" id="{command_anchor}{name}">{usage}<span>{description}</span></span>'

    block = f'<pre class="help"><code>{FLAG.sub(format_flag, escape(text, quote=False))}</code></pre>\n'
    names = sorted(flag["name"] for flag in flags(text))
    if len(names) < MIN_FLAGS_FOR_LIST:
        return block
    items = "".join(f'<li><a href="#{command_anchor}{name}">{name}</a></li>' for name in names)
    return f'<details class="flags"><summary>{len(names)} flags, by name</summary><ul>{items}</ul></details>\n{block}'


def flags(text: str) -> list[re.Match[str]]:
    return [flag for flag in FLAG.finditer(text) if flag["name"] != "--help"]


def inline_code(token: Token) -> Token:
    """Keeps a browser from breaking a flag at its hyphens, and lets it break a long name at its separators."""
    if token.type != "code_inline":
        return token
    if len(token.content) <= MAX_UNBROKEN_CODE:
        return raw(f'<code class="unbroken">{escape(token.content)}</code>')
    parts = re.split(r"(?<=\w[_/.])|(?<=[a-z])(?=[A-Z])", token.content)
    return raw(f"<code>{'<wbr>'.join(map(escape, parts))}</code>")


def raw(html: str) -> Token:
    return Token("html_inline", tag="", nesting=0, content=html)
