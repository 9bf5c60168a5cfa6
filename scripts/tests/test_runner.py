"""Checks that the runner cannot report success for tests that failed or never ran."""

import io
import tempfile
import unittest
from contextlib import redirect_stdout
from dataclasses import replace
from pathlib import Path

from programs import Outcome, Program
from run import Run
from tiers import Tiers

TIERS = Tiers(["bench"], ["a/it::web::*"], [], [], {"long": ["a/it::long::*"]})
TESTS = ["a/it::web::x", "a/it::long::x", "a/it::new", "bench/unit::x"]
MAKEFILE = "long: deps\n\t$(RUN_TESTS)\n"


class Runner(unittest.TestCase):
    def setUp(self) -> None:
        self.output = self.enterContext(redirect_stdout(io.StringIO()))

    def outcome_of(self, script: str, seconds_max: float = 60) -> Outcome:
        path = Path(self.enterContext(tempfile.TemporaryDirectory()), "program")
        path.write_text(f"#!/bin/sh\n{script}")
        path.chmod(0o755)
        return Program("a/it", str(path), path.parent).run(["a/it::x", "a/it::y"], [], seconds_max)

    def test_unlisted_test_is_in_the_first_tier(self) -> None:
        targets = [TIERS.target(test, "long" in test) for test in TESTS]
        self.assertEqual(targets, ["test-system", "long", "test", "test-system"])

    def test_orphans_and_stale_patterns_are_reported(self) -> None:
        self.assertEqual(TIERS.problems(TESTS, ["a/it::long::x"], MAKEFILE), [])
        self.assertIn("a/it::new", TIERS.problems(TESTS, ["a/it::new"], MAKEFILE)[0])
        self.assertIn("no target long", TIERS.problems(TESTS, [], "long:\n\ttrue\n")[0])
        self.assertIn("gone", replace(TIERS, alone=["gone"]).problems(TESTS, [], MAKEFILE)[0])

    def test_program_must_pass_every_selected_test(self) -> None:
        self.assertEqual(self.outcome_of("echo test result: ok. 2 passed"), Outcome(2))
        self.assertTrue(self.outcome_of("echo test result: ok. 1 passed").failures)
        self.assertTrue(self.outcome_of("echo test result: ok. 2 passed; kill -9 $$").failures)
        failed = self.outcome_of("echo 'failures:\n    y\ntest result: FAILED. 1 passed'; exit 101")
        self.assertEqual(failed, Outcome(1, ["a/it::y"]))

    def test_hung_program_fails(self) -> None:
        hung = self.outcome_of("exec sleep 600", 0.1)
        self.assertEqual(hung, Outcome(0, ["a/it exited with -9"]))

    def test_run_continues_after_a_failure(self) -> None:
        run = Run("test-system", TIERS, [])
        run.command("first", "false; true")
        run.rust_tests("second", [])
        run.command("third", "true")
        self.assertFalse(run.summarize())
        self.assertRegex(self.output.getvalue(), r"(?s)FAILED +first.*FAILED +second.*ok +third")
