#!/usr/bin/env bash
# Two stateless kvstore nodes over one PostgreSQL, and HAProxy before them.
# Usage: run.sh up | restart NODE | down | clean
set -euo pipefail
default_work=${TMPDIR:-/tmp}/kvstore-example-haproxy
default_port=8200
with_redis=1
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../common.sh"

node_1=$((port_base + 1)) node_2=$((port_base + 2)) postgres=$((port_base + 32))
export KVSTORE_DATABASE_URL="postgres://postgres@127.0.0.1:$postgres/kvstore"

up() {
    mkdir -p "$work"
    start_postgres "$postgres"
    start_node node-1 "$node_1"
    start_node node-2 "$node_2"
    ready "$node_1" "$node_2"
    start_haproxy "$port_base" "$node_1" "$node_2"
    say "HAProxy on http://127.0.0.1:$port_base, the nodes behind it on ports $node_1 and $node_2"
}

# responder PORT: prints the ID of the node that responds, with which each request ID starts.
responder() { curl -s -m 2 -o /dev/null -D - "http://127.0.0.1:$1/kv-store/v1/nothing/" | sed -n 's/^x-request-id: \([^-]*\)-.*/\1/p'; }

is_in_use() { [ "$(responder "$port_base")" = "$(responder "$1")" ]; }

# restart NAME PORT: if the other node stopped before HAProxy's next check, HAProxy would have no node to use.
restart() {
    restart_node "$1" "$2"
    wait_for "HAProxy to use $1" 60 is_in_use "$2"
}

case ${1:-} in
up) up ;;
restart)
    case ${2:-} in
    node-1) restart node-1 "$node_1" ;;
    node-2) restart node-2 "$node_2" ;;
    *) die "there are node-1 and node-2" ;;
    esac
    ;;
down) end_all haproxy node-1 node-2 ;;
clean) end_all haproxy node-1 node-2; rm -rf -- "$work" ;;
*) die "usage: $0 up | restart node-1 | restart node-2 | down | clean" ;;
esac
