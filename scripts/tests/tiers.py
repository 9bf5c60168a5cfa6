"""Assigns each Rust test to exactly one Make target, according to `tiers.toml`."""

from __future__ import annotations

import re
import tomllib
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path


@dataclass(frozen=True)
class Tiers:
    system_tools: list[str]
    system: list[str]
    slow: list[str]
    variations: list[str]
    longest: list[str]
    ignored: dict[str, list[str]]

    @staticmethod
    def load() -> Tiers:
        return Tiers(**tomllib.loads(Path(__file__).with_suffix(".toml").read_text()))

    def target(self, test: str, is_ignored: bool) -> str | None:
        if is_ignored:
            return next((name for name, own in self.ignored.items() if matches(test, own)), None)
        if matches(test, self.variations):
            return "test-variations"
        if test.partition("/")[0] in self.system_tools or matches(test, self.system):
            return "test-system"
        return "test-slow" if matches(test, self.slow) else "test"

    def is_longest(self, test: str) -> bool:
        return matches(test, self.longest)

    def problems(self, tests: list[str], ignored: list[str], makefile: str) -> list[str]:
        """Finds tests that no target runs, and patterns that a renamed test has left behind."""
        problems = [f"no target runs {test}" for test in ignored if not self.target(test, True)]
        for target in self.ignored:
            if not re.search(rf"^{target}:.*\n(\t.*\n)*\t.*\$\(RUN_TESTS\)", makefile, re.M):
                problems.append(f"the Makefile has no target {target} that calls RUN_TESTS")
        lists = [self.system, self.slow, self.variations, self.longest, *self.ignored.values()]
        for patterns in lists:
            for pattern in patterns:
                if not any(matches(test, [pattern]) for test in tests):
                    problems.append(f"{pattern} in tiers.toml matches no test")
        return problems


def matches(test: str, patterns: list[str]) -> bool:
    return any(fnmatchcase(test, pattern) for pattern in patterns)
