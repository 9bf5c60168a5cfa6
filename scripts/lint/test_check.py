"""Checks that the real linters and type checkers reject new files, wherever those files are."""

import subprocess
import tempfile
import tomllib
import unittest
from pathlib import Path

from check import CHECKS, ROOT, failures
from sources import Exceptions, Sources

SHELL = "#!/bin/sh\n"
PYTHON = "#!/usr/bin/env python3\n"
NODE = "#!/usr/bin/env node\n"
MISTYPED_PYTHON = 'count: int = "one"\n'
MISTYPED_JAVASCRIPT = "Math.abs('one');\n"
# Each check has a faulty program, and the names under which it must find that program.
FAULTS = {
    "shellcheck": (SHELL + "echo $1\n", ["a.sh", "b.bash", "c.postinst", "tests/d.sh"]),
    "ruff": (PYTHON + "print(unknown)\n", ["a.py", "tests/b.py", "dist/c.py"]),
    "mypy": (PYTHON + MISTYPED_PYTHON, ["a.py", "b.pyi", "other/a.py"]),
    "oxlint": (NODE + "debugger;\n", ["a.js", "b.min.js", "c.tsx", "tests/d.mjs", ".hidden/e.js"]),
    "typescript": (NODE + MISTYPED_JAVASCRIPT, ["a.js", "b.cjs", "c.tsx", ".hidden/d.mjs"]),
}


class Checks(unittest.TestCase):
    def repository(self, files: dict[str, str], unchecked: list[str]) -> Sources:
        root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        subprocess.run(["git", "init", "--quiet", root], check=True)
        for name, text in files.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text)
        return Sources(root, Exceptions(unchecked, [], []))

    def test_faulty_file_in_a_new_folder_fails(self) -> None:
        for check in CHECKS:
            text, names = FAULTS[check]
            paths = [f"new folder/{name}" for name in [*names, "script", "tool"]]
            paths.append(f"crates/api/web/new/{names[0]}")
            output = "".join(failures(check, self.repository(dict.fromkeys(paths, text), [])))
            for path in paths:
                with self.subTest(check=check, path=path):
                    self.assertRegex(output, rf"{path}(/copy)?(\.js)?[:(]2\b")

    def test_correct_files_pass_beside_exceptions_and_untyped_tests(self) -> None:
        old = {"old.py": MISTYPED_PYTHON, "old.js": MISTYPED_JAVASCRIPT, "old.sh": "echo $1\n"}
        new = {
            "new.py": "import old\n\nprint(old.count)\n",
            "new.js": "import './old.js';\n",
            "new.sh": SHELL + ". ./old.sh\n",
            "tests/a.py": MISTYPED_PYTHON,
            "a.test.js": MISTYPED_JAVASCRIPT,
        }
        sources = self.repository(old | new, list(old))
        for check in CHECKS:
            with self.subTest(check=check):
                self.assertEqual(failures(check, sources), [])

    def test_every_exception_exists(self) -> None:
        self.assertEqual(Exceptions.load().missing(ROOT), [], "Remove these from exceptions.toml.")

    def test_make_lint_runs_every_check(self) -> None:
        steps = tomllib.loads((ROOT / "scripts/tests/steps.toml").read_text())["lint"].values()
        for check in CHECKS:
            self.assertIn(f"scripts/python.sh -B scripts/lint/check.py {check}", steps)
