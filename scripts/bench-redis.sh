#!/usr/bin/env bash
# Measures Redis's protocol beside a real Redis with `appendfsync always`: redis-benchmark loads both in turn, with 50 connections, values
# of 100 bytes and 100,000 keys. Prints the medians of the rates, and of each round's ratio.
# Usage: scripts/bench-redis.sh [BINARY [ROUNDS [SECONDS]]]      The data lies under $TMPDIR.
set -euo pipefail

binary=${1:-target/release/kvstore}
rounds=${2:-5}
seconds=${3:-1}
keys=${KEYS:-100000}
work=$(mktemp -d)
servers=()

finish() {
    kill "${servers[@]}" 2>/dev/null || true
    wait
    rm -rf "$work"
}
trap finish EXIT

await() {
    for _ in $(seq 600); do
        if "$@" >/dev/null 2>&1; then return; fi
        sleep 0.1
    done
    printf 'a server did not start:\n' >&2
    cat "$work"/*.log >&2
    exit 1
}

# rate PORT TEST PIPELINE REQUESTS; redis-benchmark fails where a reply is an error.
rate() {
    redis-benchmark -h 127.0.0.1 -p "$1" -t "$2" -P "$3" -n "$4" -c 50 -d 100 -r "$keys" --csv | awk -F '"' 'NR == 2 { printf "%d", $4 }'
}

median() { sort -g | awk '{ all[NR] = $1 } END { print (all[int((NR + 1) / 2)] + all[int(NR / 2) + 1]) / 2 }'; }

env -i "$binary" serve --listen :0 --redis-listen :0 --data-dir "$work/kvstore" 2>"$work/kvstore.log" &
servers+=($!)
await grep -q 'Ctrl-C' "$work/kvstore.log"
ours=$(sed -n 's/^  Redis .*://p' "$work/kvstore.log")
theirs=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
redis-server --bind 127.0.0.1 --port "$theirs" --dir "$work" --save '' --appendonly yes --appendfsync always >"$work/redis.log" &
servers+=($!)
await grep -q 'Ready to accept' "$work/redis.log"

for port in "$ours" "$theirs"; do
    awk -v keys="$keys" 'BEGIN { for (n = 0; n < keys; n++) printf "SET key:%012d %0100d\r\n", n, 0 }' |
        redis-cli -h 127.0.0.1 -p "$port" --pipe >/dev/null
done

printf '| Load | Pipeline | kvstore, requests/s | Redis, requests/s | Ratio | Lowest, highest |\n|---|---|---|---|---|---|\n'
for test in GET SET; do
    for pipeline in 1 16 64; do
        # A first run says how many requests take Redis the time of a round.
        requests=$(rate "$theirs" "$test" "$pipeline" $((pipeline * 3200)) | awk -v seconds="$seconds" '{ printf "%d", $1 * seconds + 3200 }')
        for _ in $(seq "$rounds"); do
            our_rate=$(rate "$ours" "$test" "$pipeline" "$requests")
            their_rate=$(rate "$theirs" "$test" "$pipeline" "$requests")
            awk -v a="$our_rate" -v b="$their_rate" 'BEGIN { printf "%d %d %.2f\n", a, b, a / b }'
        done >"$work/rounds"
        column() { cut -d ' ' -f "$1" "$work/rounds"; }
        printf '| %s | %s | %.0f | %.0f | %.2f | %s, %s |\n' "$test" "$pipeline" "$(column 1 | median)" "$(column 2 | median)" \
            "$(column 3 | median)" "$(column 3 | sort -g | head -n 1)" "$(column 3 | sort -g | tail -n 1)"
    done
done
