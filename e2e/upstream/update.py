#!/usr/bin/env python3
"""Regenerates or checks all that derives from Kubernetes. See docs/contributing/new-kubernetes-release.md."""

import argparse
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from routine import generators, pins, stamps, worklist
from routine.release import ROOT, VERSION_FILE, Release, StepError, run


@dataclass(frozen=True)
class Step:
    name: str
    update: Callable[[Release], None]
    # A step in stamps.SOURCES is checked by its stamp instead.
    check: Callable[[Release], None] | None = None
    skips_patch_releases: bool = False


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--check", action="store_true", help="write nothing, and fail on stale data")
    mode.add_argument("--version", help=f"the release to move to (default: that of {VERSION_FILE})")
    parser.add_argument("--from", dest="previous", help="the release to compare with (default: the committed one)")
    parser.add_argument("steps", nargs="*", help="run these steps, even if they are current")
    args = parser.parse_args()

    release = Release(args.version or (ROOT / VERSION_FILE).read_text().strip())
    previous = release if args.check else Release(args.previous or run("git", "show", f"HEAD:{VERSION_FILE}").strip())
    steps = all_steps(previous)
    names = [step.name for step in steps]
    if unknown := [name for name in args.steps if name not in names]:
        parser.error(f"unknown step {unknown[0]}: use {', '.join(names)}")
    # A version that does not exist must fail before anything is written.
    release.directory("kubernetes")
    if args.version:
        write({ROOT / VERSION_FILE: f"{release.version}\n".encode()})

    failed = []
    for step in steps:
        if args.steps and step.name not in args.steps:
            continue
        try:
            if args.check:
                check(step, release)
            elif args.steps or is_needed(step, previous, release):
                update(step, release)
            else:
                print(f"== {step.name}: not affected", flush=True)
        except StepError as error:
            print(f"{step.name}: {error}", flush=True)
            failed.append(step.name)
    if failed:
        raise StepError(f"left to do: make update-kubernetes STEPS='{' '.join(failed)}'")
    return 0


def all_steps(previous: Release) -> list[Step]:
    return [
        generated("pins", pins.files),
        Step("sums", pins.tidy, pins.check_sums),
        generated("fields", generators.fields),
        generated("operations", generators.operations),
        Step("tables", derive, lambda release: derive(release, "--check")),
        generated("formats", generators.formats),
        generated("patch", generators.patch),
        generated("protobuf", generators.protobuf),
        Step("schemas", make("openapi-schemas"), pins.check_crate, skips_patch_releases=True),
        Step("golden", make("record-golden")),
        Step("responses", make("record-responses")),
        Step("kubectl", make("record-kubectl"), skips_patch_releases=True),
        Step("worklist", lambda release: worklist.show(previous, release), worklist.check_table),
    ]


def is_needed(step: Step, previous: Release, release: Release) -> bool:
    if step.name in stamps.SOURCES:
        return not stamps.is_current(release, step.name)
    return not step.skips_patch_releases or previous.minor != release.minor


def update(step: Step, release: Release) -> None:
    print(f"== {step.name}", flush=True)
    started = time.monotonic()
    step.update(release)
    if step.name in stamps.SOURCES:
        stamps.write(release, step.name)
    print(f"done in {time.monotonic() - started:.0f} s", flush=True)


def check(step: Step, release: Release) -> None:
    if step.name in stamps.SOURCES:
        if not stamps.is_current(release, step.name):
            raise StepError(f"stale: not derived from the sources of Kubernetes {release.version}")
    elif step.check:
        step.check(release)


def generated(name: str, generate: Callable[[Release], dict[Path, bytes]]) -> Step:
    def compare(release: Release) -> None:
        if stale := changed(generate(release)):
            raise StepError("stale: " + ", ".join(str(path.relative_to(ROOT)) for path in stale))

    return Step(name, lambda release: write(generate(release)), compare)


def make(target: str) -> Callable[[Release], None]:
    def build(release: Release) -> None:
        # The reference takes long to build, and must be of this release.
        pins.check_crate(release)
        pins.check_sums(release)
        run_attached("make", "--no-print-directory", target)

    return build


def derive(release: Release, *flags: str) -> None:
    run_attached("e2e/upstream/derive.py", *flags, str(release.directory("kubernetes")))


def run_attached(*command: str) -> None:
    if subprocess.run(command, cwd=ROOT, check=False).returncode != 0:
        raise StepError(f"`{' '.join(command)}` failed")


def changed(files: dict[Path, bytes]) -> list[Path]:
    return [path for path, content in sorted(files.items()) if not path.exists() or path.read_bytes() != content]


def write(files: dict[Path, bytes]) -> None:
    """Leaves unchanged files alone, so that make and cargo rebuild nothing."""
    for path in changed(files):
        path.write_bytes(files[path])
        print(f"wrote {path.relative_to(ROOT)}")


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (StepError, OSError) as failure:
        sys.exit(str(failure))
