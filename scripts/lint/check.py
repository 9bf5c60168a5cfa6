"""Runs one linter or type checker on all the files that it covers."""

from __future__ import annotations

import argparse
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from sources import SUFFIXES, Exceptions, Sources

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = ROOT / "target/packages"
PYTHON_TOOLS = PACKAGES / "clients-python/bin"
NODE_TOOLS = PACKAGES / "clients-node/bin"

Result = subprocess.CompletedProcess[str]


def shellcheck(sources: Sources) -> Iterator[Result]:
    options = ["--external-sources", "--source-path=SCRIPTDIR", "--format=gcc"]
    yield from run(sources.root, ["shellcheck", *options], sources.to_lint("shell"))


def ruff(sources: Sources) -> Iterator[Result]:
    for name in sources.to_lint("python"):
        path = sources.root / name
        if name.startswith("crates/kvstore/tests/"):
            options = ["--no-cache", "--isolated"]
            yield from run(path.parent, [PYTHON_TOOLS / "ruff", "check", *options], [str(path)])
            continue
        is_client = name.startswith(("clients/python/", "examples/python/"))
        project = ROOT / ("clients/python" if is_client else "scripts")
        options = ["--no-cache", "--config=pyproject.toml"]
        for action in ["check"], ["format", "--check"]:
            yield from run(project, [PYTHON_TOOLS / "ruff", *action, *options], [str(path)])


def mypy(sources: Sources) -> Iterator[Result]:
    # Each import root is checked separately, because their modules may have the same names.
    programs: dict[Path, list[str]] = {}
    for name in sources.to_type_check("python"):
        path = sources.root / name
        directory = next(parent for parent in path.parents if not (parent / "__init__.py").exists())
        programs.setdefault(directory, []).append(str(path))
    for directory, paths in programs.items():
        options = [f"--config-file={ROOT}/scripts/pyproject.toml"]
        if directory == ROOT / "crates/kvstore/tests/upstash":
            options.append(f"--python-executable={PACKAGES}/upstash-python/bin/python")
        yield from run(directory, [PYTHON_TOOLS / "mypy", *options], paths)


def oxlint(sources: Sources) -> Iterator[Result]:
    with tempfile.TemporaryDirectory() as copies:
        names = []
        for name in sources.to_lint("javascript"):
            # Oxlint skips names without an extension and names like a.min.js, so it reads a copy.
            suffix = Path(name).suffix if Path(name).suffix in SUFFIXES["javascript"] else ".js"
            if not name.endswith(suffix) or "min." in Path(name).name:
                copy = Path(copies, name, f"copy{suffix}")
                copy.parent.mkdir(parents=True, exist_ok=True)
                name = str(shutil.copy(sources.root / name, copy))
            names.append(name)
        options = ["--deny-warnings", "--no-ignore", "--format=unix"]
        yield from run(sources.root, [NODE_TOOLS / "oxlint", *options], names)


def typescript(sources: Sources) -> Iterator[Result]:
    projects: dict[str, list[str]] = {}
    for name in sources.to_type_check("javascript"):
        project = "crates/api/web/types" if name.startswith("crates/api/web/") else "scripts/lint"
        projects.setdefault(project, []).append(name)
    script = ROOT / "scripts/lint/check-types.mjs"
    for project, names in projects.items():
        yield from run(sources.root, ["node", script, ROOT / project], names)


CHECKS = {check.__name__: check for check in (shellcheck, ruff, mypy, oxlint, typescript)}


def run(directory: Path, command: list[str | Path], files: list[str]) -> Iterator[Result]:
    if files:
        yield subprocess.run([*command, *files], cwd=directory, capture_output=True, text=True)


def failures(check: str, sources: Sources) -> list[str]:
    """Returns the output of each of the check's commands that failed."""
    return [result.stdout + result.stderr for result in CHECKS[check](sources) if result.returncode]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("check", choices=CHECKS)
    outputs = failures(parser.parse_args().check, Sources(ROOT, Exceptions.load()))
    sys.stdout.writelines(outputs)
    return 1 if outputs else 0


if __name__ == "__main__":
    sys.exit(main())
