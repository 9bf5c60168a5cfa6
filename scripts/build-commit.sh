#!/usr/bin/env bash
# Builds the server of an earlier commit unless it has been built already, and prints its path.
# Usage: scripts/build-commit.sh COMMIT DIRECTORY
set -euo pipefail
commit=$(git rev-parse --verify "$1^{commit}")
binary=$2/kvstore-$commit
if [ ! -x "$binary" ]; then
    rm -rf "$2/tree"
    mkdir -p "$2/tree"
    # The files get the current time, because Cargo would otherwise reuse another commit's build.
    git archive "$commit" | tar -x --touch -C "$2/tree"
    KVSTORE_COMMIT=${commit:0:8} CARGO_TARGET_DIR=$2/target make -C "$2/tree" build >&2
    cp "$2/target/release/kvstore" "$binary"
fi
echo "$binary"
