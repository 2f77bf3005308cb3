"""Lists upstream's changed files beside the files of minik8s that follow them."""

import os
import re
import subprocess
from collections import defaultdict
from pathlib import Path

from .release import ROOT, Release, StepError

TABLE = "e2e/upstream/sources.txt"
DIFF = "target/upstream.diff"
# Generated validation stays in the list, because fields.txt holds only some of its rules.
IGNORED = re.compile(r"zz_generated\.(?!validations)|generated\.go$|\.pb\.go$|_windows\.go$|/doc\.go$|/fuzzer/")


def read_table() -> dict[str, list[str]]:
    rows = [line.split() for line in (ROOT / TABLE).read_text().splitlines() if line and not line.startswith("#")]
    return {upstream: ours for upstream, *ours in rows}


def check_table(release: Release) -> None:
    problems = []
    for upstream, ours in read_table().items():
        if not release.sources(upstream):
            problems.append(f"{TABLE}: Kubernetes {release.version} has no {upstream}")
        problems.extend(f"{TABLE}: {path} does not exist" for path in ours if not (ROOT / path).exists())
    if problems:
        raise StepError("\n".join(problems))


def diff(name: str, old: Path | None, new: Path | None) -> str:
    if old and new and old.read_bytes() == new.read_bytes():
        return ""
    command = ["diff", "-up", f"--label=a/{name}", f"--label=b/{name}", str(old or os.devnull), str(new or os.devnull)]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode not in (0, 1):
        raise StepError(f"cannot compare {name}: {result.stderr}")
    return result.stdout


def show(old: Release, new: Release) -> None:
    table = read_table()
    old_files = {name: file for path in table for name, file in old.sources(path).items()}
    new_files = {name: file for path in table for name, file in new.sources(path).items()}
    groups: dict[str, dict[str, str]] = defaultdict(dict)
    for name in sorted(old_files | new_files):
        row = max((path for path in table if f"{name}/".startswith(f"{path}/")), key=len)
        if not IGNORED.search(name) and (text := diff(name, old_files.get(name), new_files.get(name))):
            groups[" ".join(table[row])][name] = text

    diffs = []
    for ours, changes in sorted(groups.items()):
        print(ours)
        for name, text in changes.items():
            marks = [line[:1] for line in text.splitlines()[2:]]
            print(f"    {name} +{marks.count('+')} -{marks.count('-')}")
            diffs.append(text)
    (ROOT / DIFF).parent.mkdir(exist_ok=True)
    (ROOT / DIFF).write_text("".join(diffs))
    print(f"{len(diffs)} files changed from {old.version} to {new.version}: see {DIFF}")
    for module in sorted(set(new.staging_modules) - set(old.staging_modules)):
        print(f"k8s.io/{module} is a new module: if code has moved there, add it to {TABLE} and routine/stamps.py")
    check_table(new)
