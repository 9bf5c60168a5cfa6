#!/usr/bin/env bash
# Prints the path of an llvm-profdata that matches the LLVM of rustc. If there is none, it tries to
# install one from conda-forge with micromamba, and otherwise fails.
set -euo pipefail
cd "$(dirname "$0")/.."

llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
from_rustup=$(rustc --print target-libdir)/../bin/llvm-profdata
prefix=$(realpath -m "${CARGO_TARGET_DIR:-target}/llvm-tools-$llvm")

for program in "$from_rustup" "llvm-profdata-$llvm" llvm-profdata "$prefix/bin/llvm-profdata"; do
    if version=$("$program" --version 2>/dev/null) && [[ $version == *"LLVM version $llvm."* ]]; then
        command -v "$program"
        exit
    fi
done

command -v micromamba >/dev/null
echo "== installing the tools of LLVM $llvm into $prefix" >&2
micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "llvm-tools=$llvm" >&2
echo "$prefix/bin/llvm-profdata"
