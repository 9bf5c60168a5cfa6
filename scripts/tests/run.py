"""Runs the tests of a Make target, continues after failures, and prints one summary."""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import time
import tomllib
from collections.abc import Generator
from contextlib import closing
from itertools import groupby
from pathlib import Path

from jobs import Job, Result, run_queue
from programs import ROOT, Program, build
from tiers import Tiers

BUILD_DIR = ROOT / (os.environ.get("CARGO_TARGET_DIR") or "target")
SEED = "PROPTEST_RNG_SEED"
CI_TIERS = ["test", "test-slow", "test-system"]
# These targets also run the Rust tests of other targets.
INCLUDED_TARGETS = {"test-system": ["test-slow"], "test-random": CI_TIERS}
WITHOUT_SYSTEM_TOOLS = ["test", "test-slow"]
# In those tiers, a test or a command that runs for longer is considered hung.
TEST_SECONDS_MAX = 5 * 60
COMMAND_SECONDS_MAX = 10 * 60
BATCH_TESTS_MAX = 12
STOP_SIGNALS = [signal.SIGINT, signal.SIGTERM, signal.SIGHUP]
WITHOUT_RUST_TESTS = ["lint", "test-release"]
STEPS = tomllib.loads(Path(__file__).with_name("steps.toml").read_text())
OTHER_TIERS = """
These tiers did not run:
  make lint          linters and type checkers
  make test-slow     the slow Rust tests that need neither root access nor more packages
  make test-system   those tests, the browser, client libraries and short tortures
  make test-release  long tortures, random seeds and upgrades"""


def commands(target: str) -> list[Job]:
    limit = COMMAND_SECONDS_MAX if target in CI_TIERS else None
    return [
        Job(name, ["bash", "-euxo", "pipefail", "-c", step], ROOT, [], limit)
        for name, step in STEPS.get(target, {}).items()
    ]


def batches(target: str, tiers: Tiers, programs: list[Program], options: list[str]) -> list[Job]:
    """Puts neighboring tests into one job. The longest tests get their own, and start first."""
    targets = [target, *INCLUDED_TARGETS.get(target, [])]
    limit = TEST_SECONDS_MAX if target in CI_TIERS else None
    first, others = list[Job](), list[Job]()
    for program in programs:
        command = [program.executable, "--test-threads=1", "--include-ignored", *options, "--exact"]
        ignored = set(program.tests("--ignored"))
        own = [test for test in program.tests() if tiers.target(test, test in ignored) in targets]
        for (is_long, _), group in groupby(own, lambda t: (tiers.is_longest(t), t.split("::")[1])):
            names = [test.partition("::")[2] for test in group]
            size = 1 if is_long or target in tiers.ignored else BATCH_TESTS_MAX
            for at in range(0, len(names), size):
                job = Job(program.name, command, program.directory, names[at : at + size], limit)
                (first if is_long else others).append(job)
    # The unit tests are the shortest, so they fill the gaps at the end.
    return first + sorted(
        others, key=lambda job: (job.name.endswith("/unit"), "kvstore" not in job.name)
    )


def run(
    target: str, tiers: Tiers, count: int | None, nocapture: bool
) -> Generator[Result, None, None]:
    jobs = commands(target)
    if target not in WITHOUT_RUST_TESTS:
        started = time.monotonic()
        tools = [f"--exclude=kvstore-{tool}" for tool in tiers.system_tools]
        has_all_tests = target not in WITHOUT_SYSTEM_TOOLS
        programs = build("build", "--all-targets", *([] if has_all_tests else tools))
        yield Result("build", time.monotonic() - started)
        if has_all_tests:
            tests = [test for program in programs for test in program.tests()]
            ignored = [test for program in programs for test in program.tests("--ignored")]
            problems = tiers.problems(tests, ignored, (ROOT / "Makefile").read_text())
            yield Result("every test has a target", 0, "; ".join(problems))
        own = batches(target, tiers, programs, ["--nocapture"] if nocapture else [])
        yield Result("the target has tests", 0, "" if own else "no test ran")
        jobs += own

    queues = [[job] for job in jobs if job.name in STEPS["alone"]]
    queues.append([job for job in jobs if job.name not in STEPS["alone"]])
    for queue in queues:
        with closing(run_queue(queue, count, nocapture)) as results:
            yield from results


def describe(result: Result) -> str:
    verdict, reason = ("FAILED", f": {result.failure}") if result.failure else ("ok", "")
    return f"{verdict:6} {result.seconds:6.1f} s  {result.name}{reason}"


def summarize(target: str, results: list[Result], seconds: float) -> bool:
    """Saves all durations, prints the summary, and returns whether everything has passed."""
    results = sorted(results, key=lambda result: -result.seconds)
    path = BUILD_DIR / f"{target}-durations.txt"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("".join(f"{describe(result)}\n" for result in results))
    failures = [result for result in results if result.failure]
    print(f"\n== summary (all durations are in {path})", *map(describe, failures), sep="\n")
    passed = sum(result.is_test and not result.failure for result in results)
    count = f", with {passed:,} passing tests" if passed else ""
    verdict = "FAILED" if failures else "passed"
    print(f"make {target} {verdict} in {seconds:.0f} s{count}")
    return not failures


def interrupt(*_: object) -> None:
    """Ignores further signals, which would abort the cleanup. Make forwards one, for example."""
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    raise KeyboardInterrupt


def main() -> int:
    tiers = Tiers.load()
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "target",
        choices=[*CI_TIERS, *WITHOUT_RUST_TESTS, "test-random", "test-variations", *tiers.ignored],
    )
    parser.add_argument("--jobs", type=int, help="run exactly this many jobs at once")
    parser.add_argument("--nocapture", action="store_true", help="show the output of all jobs")
    arguments = parser.parse_args()
    # Use the seed that `cargo test` would use.
    cargo = tomllib.loads((ROOT / ".cargo/config.toml").read_text())
    os.environ.setdefault(SEED, cargo["env"][SEED])
    os.environ["BUILT"] = str(BUILD_DIR / "debug")
    # The jobs have their own sessions, so only this process can end them.
    for number in STOP_SIGNALS:
        signal.signal(number, interrupt)
    results, started = [], time.monotonic()
    try:
        with closing(run(arguments.target, tiers, arguments.jobs, arguments.nocapture)) as queue:
            for result in queue:
                print(describe(result))
                results.append(result)
    except (KeyboardInterrupt, subprocess.CalledProcessError) as error:
        results.append(Result("the remaining steps", 0, str(error) or "interrupted"))
    has_passed = summarize(arguments.target, results, time.monotonic() - started)
    print(OTHER_TIERS if arguments.target == "test" else "")
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
