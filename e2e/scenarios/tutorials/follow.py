#!/usr/bin/env python3
"""Runs the commands of a tutorial as its reader does, and compares their output with the page. See README.md.

usage: follow.py PAGE HOSTS LOGS    HOSTS has a directory for each machine, from lib.sh
"""

import fcntl
import json
import os
import pty
import re
import select
import struct
import subprocess
import sys
import termios
import time
from dataclasses import dataclass
from pathlib import Path
from typing import TextIO

# Far more than an idle machine needs, so that a busy one does not fail the run.
BLOCK_TIMEOUT_SECONDS = 600
TERMINAL_ROWS, TERMINAL_COLUMNS = 50, 200

FENCE = re.compile(r"^( *)```(.*)\n((?:.*\n)*?)\1```$", re.MULTILINE)
MACHINES = re.compile(r"# On ([a-z0-9, -]+?)(, until Ctrl-C)?\n")
ESCAPE_SEQUENCE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")
END_OF_BLOCK = "\x1e"
# The shell runs each block in itself, so that variables last. It reads the blocks from the descriptor in $1.
SHELL = f"""
set -e -o pipefail
while IFS= read -r -d '' -u "$1" BLOCK; do eval "$BLOCK"; printf '{END_OF_BLOCK}'; done
"""

TOKEN = r"m8s1[\w.:-]+"
CONSOLE_LINK = r"(http://127\.0\.0\.1:\d+)/#code=([\w-]+)"
# What differs from run to run, as (name, pattern). The first match wins.
VARIABLE = [
    ("token", TOKEN),
    ("uid", r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"),
    ("time", r"\d{4}-\d\d-\d\dT[\d:.]+Z"),
    ("pod", r"(?<=-)[b-z2-9]{6,10}-[b-z2-9]{5}\b"),
    ("id", r"\b[0-9a-f]{8,64}\b"),
    ("pod_or_service_ip", r"\b10\.(?:244|9[67])\.\d+\.\d+"),
    ("version", r"\bv?\d+\.\d+\.\d+(?![.\d])"),
    ("size", r"\b[\d.]+ (?:B|[KMG]iB)\b"),
    ("count", r"\d+(?= (?:objects|files))|(?<=revision )\d+"),
    ("scheduled_node", r"(?<=on node server-)\d"),
    ("member", r"server-\d +https://\S+"),
    ("raft_role", r"\b(?:leader|voter)\b"),
    ("duration", r"\b(?:[\d.]+ ?(?:ms|s|m|h))+\b"),
]
# A machine's address must be that of the page, and no part of it is a version.
KEPT = r"\b\d+\.\d+\.\d+\.\d+"
# curl prints this for each attempt that fails. Its exit code tells whether the last one did.
RETRIED_ERROR = re.compile(r"^curl: \(\d+\) .*(?:\nMore details here: (?:.*\n)+?.*mentioned above\.)?", re.MULTILINE)


class Failure(Exception):
    pass


@dataclass
class Block:
    line: int
    script: str
    machines: list[str]
    runs_until_interrupted: bool
    expected_output: str | None = None


def parse(page: str) -> list[Block]:
    """Fails on any fenced block that would be neither run nor compared."""
    blocks: list[Block] = []
    fences = list(FENCE.finditer(page))
    if page.count("```") != 2 * len(fences):
        raise Failure("a fenced block is not closed")
    for fence in fences:
        indent, language, text = fence.groups()
        line = page.count("\n", 0, fence.start()) + 1
        if not indent and language == "sh" and (header := MACHINES.match(text)):
            blocks.append(Block(line, text, re.split(", | and ", header[1]), bool(header[2])))
        elif not indent and language == "text" and blocks and blocks[-1].expected_output is None:
            blocks[-1].expected_output = text
        else:
            raise Failure(f"line {line}: expected an unindented `sh` block with `# On MACHINE`, or its `text` block")
    return blocks


def normalize(text: str) -> list[str]:
    """Returns the lines that are not empty, with single spaces, and with names in place of what varies."""
    pattern = "|".join([*(f"(?P<{name}>{pattern})" for name, pattern in VARIABLE), KEPT])
    text = re.sub(pattern, lambda match: f"<{match.lastgroup}>" if match.lastgroup else match[0], text)
    text = RETRIED_ERROR.sub("", text)
    return [" ".join(line.split()) for line in text.splitlines() if line.strip()]


def matches(expected: str, output: str) -> bool:
    """On the page, `...` as a line stands for any lines, and within a line for any text."""
    pattern = "".join(
        r"(?:.*\n)*" if line == "..." else ".*".join(map(re.escape, line.split("..."))) + "\n"
        for line in normalize(expected)
    )
    return re.fullmatch(pattern, "".join(f"{line}\n" for line in normalize(output))) is not None


def render(raw: bytes) -> str:
    """Returns what a terminal shows, without colours and without the lines that were overwritten."""
    text = ESCAPE_SEQUENCE.sub("", raw.decode(errors="replace"))
    return "\n".join(line.rstrip("\r").rpartition("\r")[2] for line in text.split("\n"))


class Terminal:
    """A shell of the user alice on one machine, in the directory with the release files."""

    def __init__(self, machine: Path) -> None:
        if not machine.is_dir():
            raise Failure(f"the page's script in pages/ has no machine {machine.name}")
        self.enter = ["nsenter", "--target", (machine / "pid").read_text().strip()]
        self.enter += ["--net", "--mount", "--pid", "--uts", "--ipc"]
        self.screen, device = pty.openpty()
        fcntl.ioctl(device, termios.TIOCSWINSZ, struct.pack("4H", TERMINAL_ROWS, TERMINAL_COLUMNS, 0, 0))
        blocks, self.blocks = os.pipe()
        login = ["setsid", "--ctty", "setpriv", "--reuid=alice", "--regid=alice", "--init-groups"]
        login += ["env", "--ignore-environment", "--default-signal", "--chdir=/home/alice/minik8s"]
        login += ["HOME=/home/alice", "USER=alice", "LOGNAME=alice", "TERM=xterm", "PATH=/usr/local/bin:/usr/bin:/bin"]
        self.shell = subprocess.Popen(
            [*self.enter, *login, "bash", "--norc", "-c", SHELL, "bash", str(blocks)],
            stdin=device,
            stdout=device,
            stderr=device,
            pass_fds=[blocks],
        )
        os.close(blocks)

    def read(self) -> bytes:
        is_readable = select.select([self.screen], [], [], 0.2)[0]
        return os.read(self.screen, 1 << 16) if is_readable else b""

    def type(self, keys: str) -> None:
        os.write(self.screen, keys.encode())

    def log_in_to_console(self, origin: str, code: str) -> None:
        """Does what a browser on this machine does with the link."""
        curl = [*self.enter, "curl", "--fail", "--silent", "--show-error", "--output", "/dev/null"]
        for request in ([origin], ["--json", json.dumps({"code": code}), f"{origin}/session"]):
            if subprocess.run([*curl, *request], check=False).returncode != 0:
                raise Failure(f"cannot log in to the console at {origin}")


class Reader:
    def __init__(self, hosts: Path, transcript: TextIO) -> None:
        self.hosts = hosts
        self.transcript = transcript
        self.terminals: dict[str, Terminal] = {}
        # The token that a command has printed last.
        self.clipboard = ""

    def answer(self, prompt: str) -> str | None:
        if prompt.endswith("[y/N] "):
            return "y"
        if prompt.endswith(" token: "):
            return self.clipboard
        if prompt.endswith(" passphrase: "):
            return "correct horse battery staple"
        return None

    def run(self, block: Block, machine: str) -> str:
        """Returns the output of a block. Fails if one of its commands does."""
        if machine not in self.terminals:
            self.terminals[machine] = Terminal(self.hosts / machine)
        terminal = self.terminals[machine]
        os.write(terminal.blocks, block.script.encode() + b"\0")
        deadline = time.monotonic() + BLOCK_TIMEOUT_SECONDS
        raw, output = b"", ""
        try:
            while END_OF_BLOCK not in output:
                if new := terminal.read():
                    raw += new
                    output = render(raw)
                    if (answer := self.answer(output)) is not None:
                        terminal.type(f"{answer}\n")
                elif block.runs_until_interrupted and (link := re.search(CONSOLE_LINK + r"\s", output)):
                    terminal.log_in_to_console(link[1], link[2])
                    self.terminals.pop(machine).type("\x03")
                    break
                elif terminal.shell.poll() is not None:
                    raise Failure(f"a command exited with {terminal.shell.returncode}:\n{output}")
                if time.monotonic() > deadline:
                    raise Failure(f"no end after {BLOCK_TIMEOUT_SECONDS} s:\n{output}")
        finally:
            output = output.replace(END_OF_BLOCK, "")
            print(f"=== line {block.line}, {machine}\n{block.script}---\n{output}", file=self.transcript, flush=True)
        self.clipboard = [self.clipboard, *re.findall(TOKEN, output)][-1]
        return output


def follow(page: Path, reader: Reader) -> bool:
    """Goes on after a wrong output, so that one run reports all of them."""
    passed = True
    for block in parse(page.read_text()):
        for machine in block.machines:
            place = f"{page.name}:{block.line} on {machine}"
            try:
                output = reader.run(block, machine)
            except Failure as failure:
                raise Failure(f"{place}: {failure}") from None
            if block.expected_output is None or matches(block.expected_output, output):
                print(f"ok: {place}", flush=True)
            else:
                print(f"FAILED: {place}: the page shows\n{block.expected_output}but got\n{output}", flush=True)
                passed = False
    return passed


def main() -> None:
    page, hosts, logs = map(Path, sys.argv[1:])
    with (logs / "transcript.log").open("w") as transcript:
        try:
            sys.exit(0 if follow(page, Reader(hosts, transcript)) else 1)
        except Failure as failure:
            sys.exit(f"FAILED: {failure}")


if __name__ == "__main__":
    main()
