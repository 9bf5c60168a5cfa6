#!/usr/bin/env bash
# Two stateless kvstore nodes over one PostgreSQL, and nginx before them.
# Usage: run.sh up | restart NODE | down | clean
set -euo pipefail
default_work=${TMPDIR:-/tmp}/kvstore-example-nginx
default_port=8300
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
    start_nginx "$port_base" "$node_1" "$node_2"
    say "nginx on http://127.0.0.1:$port_base, the nodes behind it on ports $node_1 and $node_2"
}

restart() {
    take_out "$2"
    restart_node "$1" "$2"
    take_in "$2"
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
down) end_all nginx node-1 node-2 ;;
clean) end_all nginx node-1 node-2; rm -rf -- "$work" ;;
*) die "usage: $0 up | restart node-1 | restart node-2 | down | clean" ;;
esac
