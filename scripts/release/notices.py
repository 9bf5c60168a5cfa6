"""Prints the license notices of the third-party code in the server binary.

The texts come from the sources that Cargo has downloaded, including the C and C++ libraries inside
crates. The script fails if a dependency offers no accepted license.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
ACCEPTED = set(tomllib.loads((ROOT / "deny.toml").read_text())["licenses"]["allow"])
NOTICE_FILE = re.compile(r"licen[cs]e|^copying|^notice|^copyright", re.IGNORECASE)
# These are the GPL alternatives of dual-licensed code, and directories that are not compiled.
UNUSED = re.compile(r"GPL|^(rocksdb|zstd)/COPYING$|^snappy/|^liblz4/(?!lib/)")


def run(command: str) -> str:
    return subprocess.check_output(command.split(), cwd=ROOT, text=True).strip()


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8").strip()


def is_accepted(expression: str) -> bool:
    """Returns whether every part of an SPDX conjunction offers an accepted license."""
    parts = expression.split(" AND ")
    return all(ACCEPTED.intersection(re.split(" OR |/", part.strip("()"))) for part in parts)


def notice_files(directory: Path) -> list[str]:
    paths = sorted(path for path in directory.rglob("*") if NOTICE_FILE.search(path.name))
    used = [path for path in paths if not UNUSED.search(str(path.relative_to(directory)))]
    return [read(path) for path in used if path.is_file()]


def crate_notices(package: dict[str, Any]) -> list[str]:
    name, expression = package["name"], package["license"] or "none"
    directory = Path(package["manifest_path"]).parent
    if not is_accepted(expression):
        sys.exit(f"{name} has the license {expression}, which deny.toml does not allow")
    texts = notice_files(directory)
    if name == "luau0-src":
        # The notice of Luau and Lua is the last comment in this header.
        header = read(directory / "luau/VM/include/lua.h")
        texts.append(header[header.rindex("/***") :])
    if texts:
        return texts
    # Some crates declare a license without including its text.
    if expression in ("Apache-2.0", "MIT OR Apache-2.0"):
        return [read(ROOT / "LICENSE")]
    if expression == "MIT":
        mit = read(ROOT / "crates/api/web/vendor/uplot/LICENSE")
        authors = ", ".join(package["authors"]) or f"the authors of {name}"
        return [f"Copyright (c) {authors}\n\n{mit[mit.index('Permission is') :]}"]
    sys.exit(f"{name} has no license file")


def components() -> Iterator[tuple[str, list[str]]]:
    tree = run("cargo tree --locked -p kvstore --edges normal,no-proc-macro --prefix none")
    linked = {" ".join(line.split()[:2]) for line in tree.splitlines()}
    host = run("rustc --print host-tuple")
    metadata = run(f"cargo metadata --locked --format-version 1 --filter-platform {host}")
    for package in json.loads(metadata)["packages"]:
        name = f"{package['name']} v{package['version']}"
        # A build script compiles the contents of a -src crate into the binary.
        if package["source"] and (name in linked or package["name"].endswith("-src")):
            yield f"{name} ({package['license']})", crate_notices(package)
    for directory in sorted((ROOT / "crates/api/web/vendor").glob("*/")):
        texts = notice_files(directory)
        if not texts:
            sys.exit(f"{directory} has no license file")
        yield f"{directory.name} (web pages)", texts
    yield "The Rust standard library (MIT OR Apache-2.0)", [read(ROOT / "LICENSE")]
    yield "LLVM's C++ runtime (Apache-2.0 WITH LLVM-exception)", [read(ROOT / "LICENSE")]


def main() -> None:
    users: dict[str, list[str]] = {}
    for name, texts in components():
        for text in dict.fromkeys(texts):
            users.setdefault(text, []).append(name)
    print("kvstore contains the following third-party software.")
    for text, names in users.items():
        print("", "=" * 80, *names, "-" * 80, text, sep="\n")


if __name__ == "__main__":
    main()
