#!/usr/bin/env bash
# What `make test` runs. Once all is built, what checks the binaries runs beside lints and documents. The tests come last, and alone:
# clusters elect leaders and miss their polls when other work takes the processors.
set -euo pipefail
cd "$(dirname "$0")/.."
export PATH="$HOME/.cargo/bin:$PATH"

flags=(--workspace --locked)
built=${CARGO_TARGET_DIR:-target}/debug
# Tests that wait leave the processors to others.
export RUST_TEST_THREADS=$(($(nproc) + 2))
work=$(mktemp -d)
touch "$work/steps"
beside=

# Whatever is left of the steps beside ends with the script.
finish() {
    local status=$?
    if [ -n "$beside" ]; then
        kill -TERM -- "-$beside" 2>/dev/null || true
        wait "$beside" 2>/dev/null || true
        printf '\n== output of the steps that ran in parallel with the lints\n'
        cat "$work/output"
    fi
    printf '\n== summary\n'
    cat "$work/steps"
    if [ "$status" = 0 ]; then
        printf 'make test passed in %d s\n' "$SECONDS"
    else
        printf 'make test FAILED in a step above that is not marked ok\n'
    fi
    rm -rf "$work"
}
trap finish EXIT

step() {
    local name=$1 begun=$SECONDS
    shift
    printf '\n== %s: %s\n' "$name" "$*"
    if ! "$@"; then
        printf '  FAILED  %s\n' "$name" >>"$work/steps"
        exit 1
    fi
    printf '  ok      %s (%d s)\n' "$name" $((SECONDS - begun)) >>"$work/steps"
}

documented() { RUSTDOCFLAGS="-D warnings" cargo doc --no-deps "${flags[@]}"; }

# A mount namespace that a test makes meanwhile would copy the torture's mounts, and keep a disk in use whose power is cut.
with_private_mounts() {
    if unshare --mount true 2>/dev/null; then unshare --mount "$@"; else "$@"; fi
}

steps_beside() {
    step schemathesis scripts/schemathesis.sh
    step packaging scripts/check-packaging.sh
    step "the Debian package" scripts/test-package.sh "$built/kvstore"
    step "short torture" with_private_mounts "$built/kvstore-torture" short
    step "short torture over PostgreSQL" "$built/kvstore-torture" postgres --restarts 4 --histories 1 --changes 3000
    step "short torture of a cluster" with_private_mounts "$built/kvstore-torture" cluster --failovers 2 --handovers 2 --rate 200 \
        --rounds 3 --seed 1 --faults all-killed,power-cut,leader-isolated,node-paused,node-replaced,leadership-transferred
    step "short torture of job queues" "$built/kvstore-torture" queues --jobs 400 --faults 2
    # Everything that is measured, for a moment: whether it works, not how fast it is.
    step "short bench" "$built/kvstore-bench" --quick \
        --only hot-get --only put --only batch --only pages --only mixed --only latency --only transfers --only changes --only postgres --only cluster
    step "short bench of the PostgreSQL change feed" python3 -B scripts/bench/postgres_feed.py "$built/kvstore" \
        --rounds 1 --seconds 0.3 --keys 1000 --expiry-seconds 1 --batches 2
    step "short bench of job queues" python3 -B scripts/bench/queues.py "$built/kvstore" --rounds 1 --seconds 0.2 \
        --only lpush zadd scripts large-list drain --members 500 --small 200 --large 400 --drain-mb 1
    for data_set in small large; do
        step "short comparison of the $data_set data set" python3 -B scripts/bench/compare.py "$data_set" "$built/kvstore" \
            --keys 20000 --rounds 1 --seconds 1
    done
}

step format cargo fmt --all --check
step build cargo build "${flags[@]}" --all-targets
# A process group of its own, so that all of it can be ended.
set -m
steps_beside >"$work/output" 2>&1 </dev/null &
beside=$!
set +m
step lint cargo clippy "${flags[@]}" --all-targets -- -D warnings
step docs documented
wait "$beside"
beside=
cat "$work/output"
step tests cargo test "${flags[@]}" --no-fail-fast
