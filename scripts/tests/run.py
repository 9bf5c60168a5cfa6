"""Runs the tests of a Make target, continues after failures, and prints one summary."""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from programs import ROOT, Outcome, Program, build, execute
from tiers import Tiers

CORES = len(os.sched_getaffinity(0))
# Most tests wait more than they compute, so there are more threads than cores.
THREADS = {"shared": CORES + 2, "elections": CORES + 1, "alone": 1}
CI_TIERS = ["test", "test-system"]
# In those tiers, a program or command that runs for longer is considered hung.
SECONDS_MAX = 30 * 60
WITHOUT_RUST_TESTS = ["lint", "test-release"]
OTHER_TIERS = """
These tiers did not run:
  make test-system   linters, slow tests, the browser, client libraries and short tortures
  make test-release  long tortures, random seeds and upgrades"""


@dataclass
class Run:
    target: str
    tiers: Tiers
    options: list[str]
    steps: list[tuple[str, Outcome, float]] = field(default_factory=list)

    @property
    def seconds_max(self) -> int | None:
        return SECONDS_MAX if self.target in CI_TIERS else None

    def everything(self) -> None:
        if self.target == "test":
            excluded = [f"--exclude=kvstore-{tool}" for tool in self.tiers.system_tools]
            kinds = {"unit tests": ["--lib", "--bins"], "integration tests": ["--test=*"]}
            for name, selection in kinds.items():
                self.rust_tests(name, self.build(name, *selection, *excluded))
        elif self.target not in WITHOUT_RUST_TESTS:
            programs = self.build("Rust tests", "--tests")
            self.check_tiers(programs)
            self.rust_tests("Rust tests", programs)
        commands = tomllib.loads(Path(__file__).with_name("steps.toml").read_text())
        for name, command in commands.get(self.target, {}).items():
            self.command(name, command)

    @contextmanager
    def step(self, name: str) -> Iterator[Outcome]:
        print(f"\n== {name}")
        outcome, started = Outcome(), time.monotonic()
        try:
            yield outcome
        except (subprocess.CalledProcessError, OSError) as error:
            outcome.failures.append(str(error))
        self.steps.append((name, outcome, time.monotonic() - started))

    def build(self, name: str, *selection: str) -> list[Program]:
        with self.step(f"build of the {name}"):
            return build("test", "--no-run", *selection)
        return []

    def check_tiers(self, programs: list[Program]) -> None:
        if programs:
            with self.step("every test has a target") as outcome:
                tests = [test for program in programs for test in program.tests()]
                ignored = [test for program in programs for test in program.tests("--ignored")]
                makefile = (ROOT / "Makefile").read_text()
                outcome.failures += self.tiers.problems(tests, ignored, makefile)

    def rust_tests(self, name: str, programs: list[Program]) -> None:
        targets = CI_TIERS if self.target == "test-random" else [self.target]
        with self.step(name) as total:
            for program in programs:
                ignored = set(program.tests("--ignored"))
                own = [
                    test
                    for test in program.tests()
                    if self.tiers.target(test, test in ignored) in targets
                ]
                for group, threads in THREADS.items():
                    if tests := [test for test in own if self.tiers.group(test) == group]:
                        options = self.options or [f"--test-threads={threads}"]
                        outcome = program.run(
                            tests, ["--include-ignored", *options], self.seconds_max
                        )
                        total.passed += outcome.passed
                        total.failures += outcome.failures
            if total == Outcome():
                total.failures.append("no test ran")

    def command(self, name: str, command: str) -> None:
        built = Path(os.environ.get("CARGO_TARGET_DIR") or "target") / "debug"
        with self.step(name) as outcome:
            shell = ["bash", "-euxc", command]
            code, _ = execute(shell, ROOT, {"BUILT": str(built)}, self.seconds_max)
            if code != 0:
                outcome.failures.append(f"exit code {code}")

    def summarize(self) -> bool:
        """Prints the summary and returns whether every step passed."""
        print("\n== summary")
        for name, outcome, seconds in self.steps:
            print(f"  {'FAILED' if outcome.failures else 'ok':8}{name} ({seconds:.0f} s)")
            for failure in outcome.failures:
                print(f"            {failure}")
        has_passed = not any(outcome.failures for _, outcome, _ in self.steps)
        passed = sum(outcome.passed for _, outcome, _ in self.steps)
        seconds = sum(seconds for _, _, seconds in self.steps)
        count = f", with {passed:,} passing tests" if passed else ""
        verdict = "passed" if has_passed else "FAILED"
        print(f"make {self.target} {verdict} in {seconds:.0f} s{count}")
        if self.target == "test":
            print(OTHER_TIERS)
        return has_passed


def main() -> int:
    tiers = Tiers.load()
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "target", choices=[*CI_TIERS, *WITHOUT_RUST_TESTS, "test-random", *tiers.ignored]
    )
    parser.add_argument(
        "options",
        nargs=argparse.REMAINDER,
        help="options for the test programs, instead of the default number of threads",
    )
    arguments = parser.parse_args()
    run = Run(arguments.target, tiers, arguments.options)
    try:
        run.everything()
    except KeyboardInterrupt:
        run.steps.append(("the remaining steps", Outcome(failures=["interrupted"]), 0))
    return 0 if run.summarize() else 1


if __name__ == "__main__":
    sys.exit(main())
