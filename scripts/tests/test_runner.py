"""Checks that the runner cannot report success for tests that failed or never ran."""

import io
import tempfile
import unittest
from contextlib import redirect_stdout
from dataclasses import replace
from pathlib import Path

from jobs import Job, run_queue
from tiers import Tiers

TIERS = Tiers(["bench"], ["a/it::web::*"], [], ["*::y"], [], {"long": ["a/it::long::*"]})
TESTS = ["a/it::web::x", "a/it::long::x", "a/it::new", "bench/unit::x", "a/it::web::y"]
MAKEFILE = "long: deps\n\t$(RUN_TESTS)\n"
# Each test of this program behaves as its name says.
PROGRAM = """for test; do
    [ $test = missing ] || printf 'test %s ... ' $test
    case $test in
        pass*) echo ok ;;
        noisy) printf 'FAILED\\ntest inner ... ok\\ntextok\\n' ;;
        fail) printf 'ok\\nFAILED\\n'; code=101 ;;
        crash) kill -9 $$ ;;
        quit) echo ok; exit 0 ;;
        hang) sleep 600 ;;
        leak) echo ok; code=1 ;;
        missing) shift ;;
    esac
done; printf '\\ntest result: ok. %s passed' $#; exit $code"""


class Runner(unittest.TestCase):
    def setUp(self):
        self.output = self.enterContext(redirect_stdout(io.StringIO()))
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def job(self, name, script, tests=(), seconds_max=60):
        return Job(name, ["sh", "-c", script, "sh"], self.directory, list(tests), seconds_max)

    def failures(self, *jobs):
        return {result.name: result.failure for result in run_queue(jobs, None, False)}

    def test_unlisted_test_is_in_the_first_tier(self):
        targets = [TIERS.target(test, "long" in test) for test in TESTS]
        self.assertEqual(targets, ["test-system", "long", "test", "test-system", "test-variations"])

    def test_slow_test_needs_the_system_tier_only_if_that_lists_it_too(self):
        tiers = replace(TIERS, slow=["a/*"])
        self.assertEqual(tiers.target("a/it::cluster::x", False), "test-slow")
        self.assertEqual(tiers.target("a/it::web::x", False), "test-system")

    def test_orphans_and_stale_patterns_are_reported(self):
        self.assertEqual(TIERS.problems(TESTS, ["a/it::long::x"], MAKEFILE), [])
        self.assertIn("a/it::new", TIERS.problems(TESTS, ["a/it::new"], MAKEFILE)[0])
        self.assertIn("no target long", TIERS.problems(TESTS, [], "long:\n\ttrue\n")[0])
        self.assertIn("gone", replace(TIERS, slow=["gone"]).problems(TESTS, [], MAKEFILE)[0])

    def test_each_test_of_a_batch_gets_its_own_verdict(self):
        for test, failure in [
            ("noisy", ""),
            ("fail", "failed"),
            ("crash", "exited with -9"),
            ("quit", "exited with 0"),
            ("hang", "hung for 3 s"),
        ]:
            job = self.job("a", PROGRAM, ["pass1", test, "pass2"], 3 if test == "hang" else 60)
            expected = {"a::pass1": "", f"a::{test}": failure, "a::pass2": ""}
            self.assertEqual(self.failures(job), expected)

    def test_program_must_run_every_test_and_exit_cleanly(self):
        for test, failure in (
            ("missing", "exited with 0 before ['missing']"),
            ("leak", "exited with 1"),
        ):
            self.assertEqual(self.failures(self.job("a", PROGRAM, ["pass", test]))["a"], failure)

    def test_queue_continues_after_a_failure_and_shows_only_its_output(self):
        jobs = self.job("a", "echo cause; false"), self.job("b", "echo noise")
        self.assertEqual(self.failures(*jobs), {"a": "exited with 1", "b": ""})
        self.assertEqual(self.output.getvalue().split(), ["--", "a", "cause"])

    def test_hung_command_fails_and_its_children_can_clean_up(self):
        child = "sh -c 'trap \"sleep 1; touch cleaned\" TERM; sleep 600 & wait'"
        job = self.job("a", f"trap 'exit 0' TERM; {child} & wait", seconds_max=3)
        self.assertEqual(self.failures(job), {"a": "hung for 3 s"})
        self.assertTrue((self.directory / "cleaned").exists())

    def test_jobs_run_at_the_same_time(self):
        script = "touch {}; until [ -e {} ]; do sleep 0.1; done"
        jobs = self.job("a", script.format("a", "b")), self.job("b", script.format("b", "a"))
        self.assertEqual(self.failures(*jobs), {"a": "", "b": ""})
