#!/usr/bin/env bash
# Builds the server of an earlier commit unless it has been built already, and prints its path.
# Usage: scripts/build-commit.sh COMMIT DIRECTORY
set -euo pipefail
commit=$(git rev-parse --verify "$1^{commit}")
binary=$2/kvstore-$commit
if [ ! -x "$binary" ]; then
    # Inside the checkout, Cargo would add the checkout's settings to those of the commit.
    tree=$(mktemp -d)
    trap 'rm -rf "$tree"' EXIT
    # The files get the current time, because Cargo would otherwise reuse another commit's build.
    git archive "$commit" | tar -x --touch -C "$tree"
    KVSTORE_COMMIT=${commit:0:8} CARGO_TARGET_DIR=$2/target make -C "$tree" build >&2
    cp "$2/target/release/kvstore" "$binary"
fi
echo "$binary"
