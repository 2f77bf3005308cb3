#!/usr/bin/python3
"""Runs one job of a workflow as GitHub's runner does, with only the features that the cluster action needs.

usage: runner.py WORKFLOW JOB [INPUT=VALUE...]

The current directory is the workspace. A workflow command that the runner would obey is printed after "COMMAND: ".
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]

Variables = dict[str, str]

WORKSPACE = Path.cwd()
TEMP = WORKSPACE.parent.parent / "_temp"
RUNS_AFTER_SUCCESS = {"always()": True, "failure() || cancelled()": False}


class StepFailed(Exception):
    pass


@dataclass
class PostStep:
    script: Path
    condition: str
    state: Variables


@dataclass
class Job:
    env: Variables
    post_steps: list[PostStep] = field(default_factory=list)
    resume_command: str | None = None

    def run(self, steps: list[Any], inputs: Variables) -> bool:
        """Returns whether the job has succeeded."""
        has_failed = False
        try:
            self.run_steps(steps, inputs, {})
        except StepFailed:
            has_failed = True
        for post in reversed(self.post_steps):
            if RUNS_AFTER_SUCCESS[post.condition] or has_failed:
                self.execute(["node", str(post.script)], prefixed("STATE_", post.state))
        return not has_failed

    def run_steps(self, steps: list[Any], inputs: Variables, env: Variables) -> Variables:
        """Returns the context for expressions, with the outputs of the steps."""
        context = {"runner.temp": str(TEMP), **prefixed("inputs.", inputs)}
        for step in steps:
            assert step.keys() <= {"id", "name", "run", "shell", "env", "uses", "with"}, f"unsupported step: {step}"
            if "run" in step:
                assert "${{" not in step["run"], f"an expression in a script allows injection: {step}"
                step_env = env | evaluate(step.get("env", {}), context)
                outputs = self.execute(["bash", "-eo", "pipefail", "-c", step["run"]], step_env)["OUTPUT"]
            elif step["uses"].startswith("actions/checkout@"):
                continue
            else:
                outputs = self.run_action(WORKSPACE / step["uses"], evaluate(step.get("with", {}), context))
            context |= prefixed(f"steps.{step.get('id')}.outputs.", outputs)
        return context

    def run_action(self, directory: Path, given: Variables) -> Variables:
        action = load(directory / "action.yml")
        assert given.keys() <= action["inputs"].keys(), f"unknown input for {directory}"
        inputs = {name: spec.get("default", "") for name, spec in action["inputs"].items()} | given
        runs = action["runs"]
        if runs["using"] == "composite":
            context = self.run_steps(runs["steps"], inputs, {"GITHUB_ACTION_PATH": str(directory)})
            return evaluate({name: spec["value"] for name, spec in action["outputs"].items()}, context)
        env = {f"INPUT_{name.upper()}": value for name, value in inputs.items()}
        written = self.execute(["node", str(directory / runs["main"])], env)
        self.post_steps.append(PostStep(directory / runs["post"], runs["post-if"], written["STATE"]))
        return written["OUTPUT"]

    def execute(self, command: list[str], env: Variables) -> dict[str, Variables]:
        """Returns what the command has written to GITHUB_OUTPUT and GITHUB_STATE."""
        directory = Path(tempfile.mkdtemp(dir=TEMP))
        files = {name: directory / name for name in ["ENV", "OUTPUT", "PATH", "STATE"]}
        for file in files.values():
            file.touch()
        env = self.env | env | {f"GITHUB_{name}": str(file) for name, file in files.items()}
        result = subprocess.run(command, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        # The streams have no common order, so standard error may come after commands are resumed.
        for line in result.stdout.splitlines() + result.stderr.splitlines():
            self.log(line)
        assert self.resume_command is None, "the step has left workflow commands off"
        if result.returncode != 0:
            raise StepFailed
        for path in files.pop("PATH").read_text().splitlines():
            self.env["PATH"] = f"{path}:{self.env['PATH']}"
        written = {name: parse_variables(file.read_text().splitlines()) for name, file in files.items()}
        self.env |= written.pop("ENV")
        return written

    def log(self, line: str) -> None:
        if line == self.resume_command:
            self.resume_command = None
        elif self.resume_command or not (line.lstrip().startswith("::") or "##[" in line):
            print(line, flush=True)
        elif line.startswith("::stop-commands::"):
            self.resume_command = f"::{line.removeprefix('::stop-commands::')}::"
        else:
            print(f"COMMAND: {line}", flush=True)


def load(path: Path) -> Any:
    """Reads every scalar as a string, as inputs are."""
    return yaml.load(path.read_text(), yaml.BaseLoader)


def evaluate(values: Variables, context: Variables) -> Variables:
    return {name: re.sub(r"\$\{\{ (.*?) }}", lambda match: context[match[1]], text) for name, text in values.items()}


def prefixed(prefix: str, values: Variables) -> Variables:
    return {prefix + name: value for name, value in values.items()}


def parse_variables(lines: list[str]) -> Variables:
    return dict(line.split("=", 1) for line in lines)


def main() -> None:
    path, name, *given = sys.argv[1:]
    workflow = load(Path(path))
    declared = workflow["on"]["workflow_dispatch"]["inputs"]
    inputs = {key: spec.get("default", "") for key, spec in declared.items()} | parse_variables(given)
    job = Job({**os.environ, "GITHUB_WORKSPACE": str(WORKSPACE), "RUNNER_TEMP": str(TEMP)})
    TEMP.mkdir()
    has_succeeded = job.run(workflow["jobs"][name]["steps"], inputs)
    shutil.rmtree(TEMP)
    print("job succeeded" if has_succeeded else "job failed")
    sys.exit(0 if has_succeeded else 1)


if __name__ == "__main__":
    main()
