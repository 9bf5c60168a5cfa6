"""Runs one linter or type checker on all the files that it covers."""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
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
    for project, names in projects.items():
        yield check_types(sources.root, ROOT / project, names)


def check_types(root: Path, project: Path, names: list[str]) -> Result:
    """Reports only the errors in these files, because their imports may be in exceptions.toml."""
    with ExitStack() as cleanup:
        files: dict[str, str] = {}
        for name in names:
            path = root / name
            if path.suffix not in SUFFIXES["javascript"]:
                # TypeScript needs an extension, and relative imports need the same directory.
                copy = cleanup.enter_context(
                    tempfile.NamedTemporaryFile(dir=path.parent, suffix=".js")
                )
                path = Path(shutil.copy(path, copy.name))
            files[str(path)] = name

        config = Path(cleanup.enter_context(tempfile.TemporaryDirectory()), "tsconfig.json")
        settings = {"extends": str(project / "tsconfig.json"), "files": list(files), "include": []}
        config.write_text(json.dumps(settings))
        command: list[str | Path] = [NODE_TOOLS / "tsc", "--pretty", "false", "--project", config]
        result = subprocess.run(command, cwd=root, capture_output=True, text=True)

    # The details of an error follow it on indented lines.
    errors = re.findall(r"^\S.*\n(?:[ \t].*\n)*", result.stdout, re.MULTILINE)
    output = ""
    for error in errors:
        place = re.match(r"(.+?)\(\d+,\d+\): ", error)
        if place is None or place[1].endswith("tsconfig.json"):
            output += error
        elif own_name := files.get(os.path.abspath(root / place[1])):
            output += own_name + error.removeprefix(place[1])

    status = result.returncode if output or not errors else 0
    return subprocess.CompletedProcess(command, status, output, result.stderr)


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
