"""Finds the repository's JavaScript, Python and shell files, and decides which are checked."""

from __future__ import annotations

import re
import subprocess
import tomllib
from dataclasses import dataclass
from pathlib import Path

SUFFIXES = {
    "javascript": {".js", ".mjs", ".cjs", ".jsx", ".ts", ".mts", ".cts", ".tsx"},
    "python": {".py", ".pyi"},
    "shell": {".sh", ".bash"},
}
INTERPRETERS = {"javascript": rb"node(js)?", "python": rb"python[\d.]*", "shell": rb"(ba|da|k)?sh"}
TEST = re.compile(r"(^|/)(tests?/|test_[^/]*\.py$)|\.test\.\w+$")
# The test runner and the Python tests of Upstash's libraries are type-checked like source files.
TYPED_TEST = re.compile(r"scripts/tests/(?!test_)|crates/kvstore/tests/upstash/.*\.py$")
# These import generated code, so the example's run.sh checks their types after generating it.
TYPED_BY_EXAMPLE = [f"examples/generated-clients/{name}.ts" for name in ("functions", "types")]


@dataclass(frozen=True)
class Exceptions:
    unchecked: list[str]
    only_linted: list[str]
    only_type_checked: list[str]

    @staticmethod
    def load() -> Exceptions:
        return Exceptions(**tomllib.loads(Path(__file__).with_name("exceptions.toml").read_text()))

    def missing(self, root: Path) -> list[str]:
        names = self.unchecked + self.only_linted + self.only_type_checked
        return [name for name in names if not (root / name).is_file()]


@dataclass(frozen=True)
class Sources:
    root: Path
    exceptions: Exceptions

    def to_lint(self, language: str) -> list[str]:
        exempt = self.exceptions.unchecked + self.exceptions.only_type_checked
        return [name for name in self.written_in(language) if name not in exempt]

    def to_type_check(self, language: str) -> list[str]:
        exempt = self.exceptions.unchecked + self.exceptions.only_linted + TYPED_BY_EXAMPLE
        names = [name for name in self.written_in(language) if name not in exempt]
        return [name for name in names if TYPED_TEST.match(name) or not TEST.search(name)]

    def written_in(self, language: str) -> list[str]:
        """Includes the files that have not been added to Git yet."""
        command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        names = subprocess.check_output(command, cwd=self.root, text=True).split("\0")
        return sorted({name for name in names if language_of(self.root / name) == language})


def language_of(path: Path) -> str | None:
    if not path.is_file():
        return None
    for language, suffixes in SUFFIXES.items():
        if path.suffix in suffixes:
            return language
    with path.open("rb") as file:
        first_line = file.readline(256)
    for language, interpreter in INTERPRETERS.items():
        if re.match(rb"#!.*[/ ]" + interpreter + rb"(\s|$)", first_line):
            return language
    return None
