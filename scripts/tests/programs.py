"""Builds the workspace's test programs, and lists their tests."""

from __future__ import annotations

import json
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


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
