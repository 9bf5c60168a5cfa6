"""Builds the workspace's test programs, lists their tests, and runs a selection of them."""

from __future__ import annotations

import json
import os
import re
import subprocess
import tomllib
from dataclasses import dataclass, field
from pathlib import Path
from threading import Thread
from typing import IO

ROOT = Path(__file__).resolve().parents[2]
SEED = "PROPTEST_RNG_SEED"
PIPE_SECONDS_MAX = 30


@dataclass
class Outcome:
    passed: int = 0
    failures: list[str] = field(default_factory=list)


@dataclass(frozen=True, order=True)
class Program:
    # The directory of the crate and the kind of tests, as in `api/unit` or `api/it`.
    name: str
    executable: str
    directory: Path

    def tests(self, *options: str) -> list[str]:
        """Returns the names of the tests, each prefixed with the name of this program."""
        listing = subprocess.check_output([self.executable, "--list", *options], text=True)
        return [f"{self.name}::{name}" for name in re.findall(r"^(.+): test$", listing, re.M)]

    def run(self, tests: list[str], options: list[str], seconds_max: float | None) -> Outcome:
        """Runs the tests in the directory and with the seed that `cargo test` would use."""
        names = [test.removeprefix(f"{self.name}::") for test in tests]
        seed = tomllib.loads((ROOT / ".cargo/config.toml").read_text())["env"][SEED]
        print(f"\n-- {self.name}", end="")
        command, environment = [self.executable, *options, "--exact", *names], {SEED: seed}
        code, output = execute(command, self.directory, environment, seconds_max)
        passed = sum(map(int, re.findall(r"^test result: \w+\. (\d+) passed", output, re.M)))
        if code == 0 and passed == len(tests):
            return Outcome(passed)
        failed = [f"{self.name}::{name}" for name in names if f"\n    {name}\n" in output]
        return Outcome(passed, failed or [f"{self.name} exited with {code}"])


def execute(
    command: list[str], directory: Path, defaults: dict[str, str], seconds_max: float | None
) -> tuple[int, str]:
    """Runs a command with default environment variables, and prints its output as it arrives.
    Returns its exit code and that output."""
    process = subprocess.Popen(
        command,
        cwd=directory,
        env={**defaults, **os.environ},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        errors="replace",
    )
    lines = []

    def forward(pipe: IO[str]) -> None:
        with pipe:
            for line in pipe:
                print(line, end="")
                lines.append(line)

    reader = Thread(target=forward, args=[process.stdout], daemon=True)
    reader.start()
    try:
        process.wait(seconds_max)
    except subprocess.TimeoutExpired:
        print(f"killed after {seconds_max} s")
        process.kill()
    # A server that a crashed test leaves behind may keep the pipe open.
    reader.join(PIPE_SECONDS_MAX)
    return process.wait(), "".join(lines)


def build(*arguments: str) -> list[Program]:
    """Runs Cargo on the whole workspace, because selecting single packages would change the
    features of their dependencies and compile those again."""
    options = ["--workspace", "--locked", "--message-format=json-render-diagnostics"]
    output = subprocess.check_output(["cargo", *arguments, *options], cwd=ROOT, text=True)
    programs = []
    for message in map(json.loads, output.splitlines()):
        if message.get("executable") and message["profile"]["test"]:
            directory, target = Path(message["manifest_path"]).parent, message["target"]
            kind = target["name"] if target["kind"] == ["test"] else "unit"
            programs.append(Program(f"{directory.name}/{kind}", message["executable"], directory))
    return sorted(programs)
